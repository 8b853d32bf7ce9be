package rulestore

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/tenant"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func expressions() parser.Parser { return parser.NewParser(parser.Options{}) }

func discardLogger() *slog.Logger { return slog.New(slog.DiscardHandler) }

func newStore(bkt bucket.Bucket) *Store {
	return New(bkt, tenant.StaticLimits(tenant.DefaultValues()), expressions(), time.Now, discardLogger(), nil)
}

func group(namespace, name string, exprs ...string) Group {
	g := Group{Namespace: namespace, RuleGroup: rulefmt.RuleGroup{Name: name, Interval: model.Duration(time.Minute)}}
	for i, expr := range exprs {
		g.Rules = append(g.Rules, rulefmt.Rule{Record: fmt.Sprintf("r%d", i), Expr: expr})
	}
	return g
}

// addGroup returns a change function for Update that appends g.
func addGroup(g Group) func([]Group) ([]Group, error) {
	return func(groups []Group) ([]Group, error) { return append(groups, g), nil }
}

func store(t *testing.T, s *Store, tenantID string, g Group) *Set {
	t.Helper()
	set, err := s.Update(t.Context(), tenantID, addGroup(g))
	require.NoError(t, err)
	return set
}

func names(set *Set) []string {
	found := []string{}
	for _, g := range set.Groups {
		found = append(found, g.Namespace+"/"+g.Name)
	}
	return found
}

func keepAll(g Group, _ []byte) Group { return g }

// compress and decompress process a whole object at once, as older releases do.
func compress(data []byte) ([]byte, error) {
	z, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1))
	if err != nil {
		return nil, err
	}
	return z.EncodeAll(data, nil), nil
}

func decompress(data []byte, limit uint64) ([]byte, error) {
	z, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(limit))
	if err != nil {
		return nil, err
	}
	defer z.Close()
	return z.DecodeAll(data, nil)
}
