package rpc

import (
	"math/rand"
	"reflect"
	"testing"
	"testing/quick"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"
)

// The test fills all fields by reflection, so it fails if the encoding omits a new field or a new hint.
func TestBinaryRequestKeepsEveryFieldOfSelect(t *testing.T) {
	r := rand.New(rand.NewSource(1))
	for range 30 {
		v, _ := quick.Value(reflect.TypeFor[readRequest](), r)
		want := v.Interface().(readRequest)
		want.LabelHints, want.Name, want.Names, want.Limit = nil, nil, nil, 0
		if h := want.SelectHints; h != nil {
			h.Grouping, h.By, h.Range, h.DisableTrimming = nil, false, 0, false
			h.ProjectionLabels, h.ProjectionInclude = nil, false
		}
		want.Matchers = want.Matchers[:min(1, len(want.Matchers))]
		if len(want.Matchers) == 0 {
			want.Matchers = nil
		}
		for _, set := range want.Matchers {
			for i := range set {
				set[i].Type &= 3
			}
		}

		data := want.binary()
		var got readRequest
		require.NoError(t, got.UnmarshalBinary(data))
		require.Equal(t, want, got)
		for _, damaged := range [][]byte{data[:len(data)/2], data[:len(data)-1], append(data, 0)} {
			require.Error(t, got.UnmarshalBinary(damaged))
		}
	}
}

func FuzzBinaryRequest(f *testing.F) {
	seed := newReadRequest(everything, 1, 2, []*labels.Matcher{anyName()})
	seed.SelectHints = &storage.SelectHints{Func: "rate"}
	f.Add([]byte(seed.binary()))
	f.Fuzz(func(t *testing.T, data []byte) {
		var first, second readRequest
		if first.UnmarshalBinary(data) == nil {
			require.NoError(t, second.UnmarshalBinary(first.binary()))
			require.Equal(t, first, second)
		}
	})
}
