package rulestore

import (
	"encoding/base64"
	"errors"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/test/faultbucket"
)

// message encodes a protobuf message from alternating field numbers and values. A time.Duration is
// encoded as a google.protobuf.Duration.
func message(fields ...any) (m []byte) {
	for i := 0; i < len(fields); i += 2 {
		number := protowire.Number(fields[i].(int)) //nolint:forcetypeassert,gosec // the test controls the arguments
		switch v := fields[i+1].(type) {
		case int:
			//nolint:gosec // the test controls the arguments
			m = protowire.AppendVarint(protowire.AppendTag(m, number, protowire.VarintType), uint64(v))
		case string:
			m = protowire.AppendString(protowire.AppendTag(m, number, protowire.BytesType), v)
		case []byte:
			m = protowire.AppendBytes(protowire.AppendTag(m, number, protowire.BytesType), v)
		case time.Duration:
			d := message(1, int(v/time.Second), 2, int(v%time.Second))
			m = protowire.AppendBytes(protowire.AppendTag(m, number, protowire.BytesType), d)
		}
	}
	return m
}

func TestReadMimirGroups(t *testing.T) {
	rules := func() []byte {
		return message(
			1, "up == 0", 3, "Down", 4, 5*time.Minute, 5, message(1, "severity", 2, "page"), 6, message(1, "summary", 2,
				"it is down"),
			13, 1500*time.Millisecond)
	}
	common := []any{
		1, "g/h", 2, "n m", 3, time.Minute, 4, rules(), 4, message(1, "up", 2, "r", 4, time.Duration(0)), 6, "t",
	}
	want := Group{
		Namespace: "n m",
		RuleGroup: rulefmt.RuleGroup{Name: "g/h", Interval: model.Duration(time.Minute), Rules: []rulefmt.Rule{
			{
				Alert:         "Down",
				Expr:          "up == 0",
				For:           model.Duration(5 * time.Minute),
				KeepFiringFor: model.Duration(1500 * time.Millisecond),
				Labels:        map[string]string{"severity": "page"},
				Annotations:   map[string]string{"summary": "it is down"},
			},
			{Record: "r", Expr: "up"},
		}},
	}
	offset := model.Duration(2 * time.Minute)
	for name, c := range map[string]struct {
		fields []any
		change func(*Group)
		err    string
	}{
		"common fields": {nil, func(*Group) {}, ""},
		"Cortex": {
			[]any{10, 7, 11, 2 * time.Minute, 12, message(1, "team", 2, "a")},
			func(g *Group) { g.Limit, g.QueryOffset, g.Labels = 7, &offset, map[string]string{"team": "a"} }, "",
		},
		"Mimir": {
			[]any{11, time.Duration(0), 13, 2 * time.Minute}, func(g *Group) { g.QueryOffset = &offset }, "",
		},
		"several tenants": {
			[]any{10, "a", 10, "b"}, func(g *Group) { g.SourceTenants = []string{"a", "b"} }, "",
		},
		"aligned":       {[]any{12, 1}, func(*Group) {}, "align_evaluation_time_on_interval is not supported"},
		"unknown field": {[]any{99, 1}, func(*Group) {}, "unknown field 99"},
	} {
		t.Run(name, func(t *testing.T) {
			bkt := faultbucket.New(t, bucket.NewInMemory(), nil)
			b64 := base64.URLEncoding.EncodeToString
			buckettest.Put(t, bkt, "rules/t/"+b64([]byte("n m"))+"/"+b64([]byte("g/h")),
				string(message(append(common, c.fields...)...)))
			buckettest.Put(t, bkt, "rules/readme", "x")
			want := want
			c.change(&want)
			calls := 0
			collect := func(tenantID string, g Group, err error) error {
				calls++
				require.Equal(t, "t", tenantID)
				require.Equal(t, want, g)
				if c.err == "" {
					return err
				}
				require.ErrorContains(t, err, c.err)
				return nil
			}
			require.NoError(t, ReadMimirGroups(t.Context(), bkt, "rules/", collect))
			require.Equal(t, 1, calls)
			bkt.SetPlan(faultbucket.On("Get", faultbucket.Before))
			require.ErrorIs(t, ReadMimirGroups(t.Context(), bkt, "rules/", collect), faultbucket.ErrInjected)
			bkt.SetPlan(nil)
			stop := errors.New("stop")
			require.ErrorIs(t, ReadMimirGroups(t.Context(), bkt, "rules/",
				func(string, Group, error) error { return stop }), stop)
		})
	}
}

func FuzzPeerGroup(f *testing.F) {
	f.Add(message(1, "g", 4, message(1, "up", 5, message(1, "a"))))
	f.Add([]byte{0x1d, 1, 2, 3})
	// Decoding must terminate without a panic.
	f.Fuzz(func(_ *testing.T, data []byte) { _, _ = decodeMimirGroup(data) })
}
