package rpc

import (
	"encoding/json"
	"math"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

func TestReadRequestRoundTrip(t *testing.T) {
	view := ingesterapi.PinnedManifest{Version: math.MaxUint64, Cut: math.MinInt64}
	m := labels.MustNewMatcher(labels.MatchNotEqual, "\xfe", "\xff.*")
	r := newReadRequest(view, math.MinInt64, math.MaxInt64, []*labels.Matcher{m}, []*labels.Matcher{m, m})
	r.SelectHints = &storage.SelectHints{Start: 1, End: 2, Func: "rate", Grouping: []string{"a"}, ShardCount: 3}
	r.LabelHints = &storage.LabelHints{Limit: 4}
	r.Name, r.Limit = []byte("\xff"), 5
	data, err := json.Marshal(r)
	require.NoError(t, err)
	var got readRequest
	require.NoError(t, json.Unmarshal(data, &got))
	require.Equal(t, r, &got)
	sets, first, err := got.matchers()
	require.NoError(t, err)
	require.Len(t, sets, 2)
	require.Equal(t, sets[0], first)
	require.Equal(t, m.String(), sets[1][1].String())
}

func TestInvalidMatchersAreRejected(t *testing.T) {
	for _, bad := range []ingesterapi.Matcher{
		{Type: 9}, {Type: labels.MatchRegexp, Name: []byte("a"), Value: []byte("(")},
	} {
		_, _, err := (&readRequest{Matchers: [][]ingesterapi.Matcher{{bad}}}).matchers()
		require.Equal(t, errkind.Invalid, errkind.Of(err))
	}
}
