package repair

import (
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
)

// FuzzIndex reads arbitrary bytes as an index. The salvager must not panic and must yield series in
// label order.
func FuzzIndex(f *testing.F) {
	w := newFixture(f, 1)
	whole := w.file(f, block.IndexName)
	f.Add(whole)
	f.Add(whole[:len(whole)/2])
	f.Add(flipped(whole, len(whole)-20))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, index []byte) {
		w.replaceFiles(t, map[string][]byte{block.IndexName: index})
		b := &salvager{
			ctx:       t.Context(),
			bkt:       w.bkt,
			tenant:    tenant,
			entry:     &w.block.Entry,
			files:     map[string]int64{block.IndexName: int64(len(index))},
			maxMemory: 1 << 30,
		}
		var last labels.Labels
		for s, err := range b.fromIndex {
			require.NoError(t, err)
			require.Negative(t, labels.Compare(last, s.lset))
			last = s.lset
		}
	})
}
