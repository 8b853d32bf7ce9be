package templates

import (
	"iter"
	"runtime"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"
)

// testMemory accepts everything, and records the hashes of the labels and annotations of the alerts.
type testMemory struct{ admitted map[uint64]uint64 }

func (*testMemory) Hold(int64) error { return nil }

func (m *testMemory) Admit(alerts iter.Seq2[labels.Labels, labels.Labels]) error {
	m.admitted = map[uint64]uint64{}
	for lset, annotations := range alerts {
		m.admitted[lset.Hash()] = annotations.Hash()
	}
	return nil
}

func TestChargeCoversParsedTemplate(t *testing.T) {
	for _, piece := range []string{" 1", " .", " .Add", "|.A", "|.Div", " (1)", "}}{{1", "}}{{range .}}{{end"} {
		p := meteredTemplate{text: "{{print" + strings.Repeat(piece, 3000) + "}}"}
		var before, after runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&before)
		parsed, err := compile("a", p.text)
		require.NoError(t, err)
		runtime.GC()
		runtime.ReadMemStats(&after)
		require.Less(t, int(after.HeapAlloc-before.HeapAlloc), p.parsedBytes(), piece)
		runtime.KeepAlive(parsed)
	}
}
