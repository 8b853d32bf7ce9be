package rulestore

import (
	"testing"

	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/test/faultbucket"
)

func TestJoin(t *testing.T) {
	own := NewStatic("own", "alerts", []rulefmt.RuleGroup{{Name: "1"}, {Name: "2"}})
	bkt := faultbucket.New(t, bucket.NewInMemory(), nil)
	s := newStore(bkt)
	j := Join(own, s)
	set, err := j.Get(t.Context(), "own")
	require.NoError(t, err)
	require.Same(t, own.set, set, "a single set is returned unchanged")

	store(t, s, "own", group("alerts", "2", "up"))
	store(t, s, "own", group("n", "3", "up"))
	stored := store(t, s, "t", group("n", "1", "up"))
	set, err = j.Get(t.Context(), "own")
	require.NoError(t, err)
	require.Equal(t, []string{"alerts/1", "alerts/2", "n/3"}, names(set))
	require.Empty(t, set.Groups[1].Rules, "the group from the first source takes precedence")
	require.Equal(t, uint64(3), set.Version)
	sets, err := j.Sets(t.Context())
	require.NoError(t, err)
	require.Len(t, sets, 2)
	require.Same(t, set, sets["own"])
	require.Same(t, stored, sets["t"])
	none, err := j.Get(t.Context(), "u")
	require.NoError(t, err)
	require.Equal(t, &Set{Tenant: "u"}, none)

	bkt.SetPlan(func(faultbucket.Op) faultbucket.Fault { return faultbucket.Before })
	known, err := j.Sets(t.Context())
	require.ErrorIs(t, err, faultbucket.ErrInjected)
	require.Equal(t, sets, known)
	got, err := j.Get(t.Context(), "own")
	require.ErrorIs(t, err, faultbucket.ErrInjected)
	require.Same(t, set, got)

	got, err = Join(own, newStore(bkt)).Get(t.Context(), "t")
	require.ErrorIs(t, err, faultbucket.ErrInjected)
	require.Nil(t, got, "unread rules must not look like an empty set")
}
