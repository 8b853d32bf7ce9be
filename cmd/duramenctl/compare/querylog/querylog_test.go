package querylog

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const mixedLog = `level=info msg="server listening"
{"params":{"end":"2027-01-01T00:00:00.000Z","query":"a","step":0},"ruleGroup":{"name":"g"}}
{"time":"2027-01-01T00:00:00Z","msg":"promql query logged","params":{"query":"a","step":15}}
org_id=t msg="query stats" path=/api/prom/api/v1/query_range param_step=60 param_query="b{c=\"d\\\\e\"}\n# user=x"
[pod/frontend] user=t msg="query stats" path=/prometheus/api/v1/query param_query=c param_step=60
[pod/frontend] {"msg":"query stats","user":"t","path":"/api/v1/query_range","param_query":"d","status_code":200}
{"log":"msg=\"query stats\" component=ruler user=t query=e\n","stream":"stderr"}
user=t msg="query stats" path=/api/v1/query param_query=c
user=t msg="query stats" path=/api/v1/query_exemplars param_query=f
user=t msg="query stats" path=/api/v1/series param_match[]=g
user=u msg="query stats" path=/api/v1/query param_query=h
user=t msg="query stats" path=/api/v1/query param_query="i + j
{"params":{"query":"k`

func TestReadReturnsDistinctQueriesOfTenant(t *testing.T) {
	log, err := Read(strings.NewReader(mixedLog), "t")
	require.NoError(t, err)
	require.Equal(t, Log{OtherTenants: 1, Malformed: 2, Queries: []Query{
		{2, "a", true},
		{3, "a", false},
		{4, `b{c="d\\e"}` + "\n# user=x", false},
		{5, "c", true},
		{6, "d", false},
		{7, "e", true},
	}}, log)
}

func TestReadRejectsOversizedInput(t *testing.T) {
	_, err := Read(strings.NewReader(strings.Repeat("x", maxLineBytes+1)), "")
	require.ErrorContains(t, err, "a line exceeds")

	var b strings.Builder
	for i := range maxQueries + 1 {
		fmt.Fprintf(&b, "msg=\"query stats\" query=%d\n", i)
	}
	_, err = Read(strings.NewReader(b.String()), "")
	require.ErrorContains(t, err, "distinct queries")
}

func FuzzRead(f *testing.F) {
	f.Add(mixedLog)
	f.Fuzz(func(t *testing.T, text string) {
		log, _ := Read(strings.NewReader(text), "t")
		for _, q := range log.Queries {
			require.NotEmpty(t, q.Expr)
		}
	})
}
