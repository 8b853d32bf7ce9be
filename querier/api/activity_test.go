package api

import (
	"strings"
	"testing"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"
)

func TestFormatSelectors(t *testing.T) {
	matchers := []*prompb.LabelMatcher{
		{Type: prompb.LabelMatcher_EQ, Name: "a", Value: "1"},
		{Type: prompb.LabelMatcher_NEQ, Name: "b", Value: "2"},
		{Type: prompb.LabelMatcher_RE, Name: "c", Value: "3"},
		{Type: prompb.LabelMatcher_NRE, Name: "d", Value: "4"},
	}
	require.Equal(t, `{a="1",b!="2",c=~"3",d!~"4"} or {a="1"}`,
		formatSelectors([]*prompb.Query{{Matchers: matchers}, {Matchers: matchers[:1]}}))
	require.Empty(t, formatSelectors([]*prompb.Query{{Matchers: []*prompb.LabelMatcher{{Type: 9}}}}))
	long := []*prompb.Query{
		{
			Matchers: []*prompb.LabelMatcher{
				{Type: prompb.LabelMatcher_RE, Name: "a", Value: strings.Repeat("(a|b.)", 1000)},
			},
		},
	}
	require.Less(t, testing.AllocsPerRun(5, func() { formatSelectors(long) }), 100.0,
		"the regular expression must not be compiled")
}
