package gossip

import (
	"encoding/json"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring"
)

// FuzzGossip feeds arbitrary gossip messages to a node.
func FuzzGossip(f *testing.F) {
	rec := firstRecord("bucket")
	sender := &clusterIdentity{process: &process{}}
	sender.clusterID.Store(&rec.Cluster)
	withRecord := sender.encode(message{Record: rec})
	f.Add(withRecord)
	tag := string(withRecord[:tagBytes])

	member := ring.Member{
		ID: "other", Roles: []ring.Role{ring.RoleIngester}, Zone: "z", StorageID: "s", Epoch: 3, Counter: 4,
	}
	self := member
	self.ID, self.Epoch = "self", 1<<40
	for _, e := range []ring.Entry{ring.MemberEntry(member), ring.MemberEntry(self)} {
		for _, entries := range [][]receivedEntry{{{Entry: e}}, {{Entry: e}, {Entry: ring.MemberEntry(member)}}} {
			msg, err := json.Marshal(message{Entries: entries})
			require.NoError(f, err)
			f.Add(append([]byte(tag), msg...))
		}
	}
	for _, s := range []string{
		"", "null", "{}", "[]", `{"tenant":"team-a","version":7}`, `{"tenant":"..","version":7}`, `{"entries":[{}]}`,
		`{"entries":[null,3]}`,
		`{"entries":[{"id":"self","epoch":18446744073709551615}]}`,
	} {
		f.Add([]byte(tag + s))
	}
	dir := f.TempDir()
	f.Fuzz(func(t *testing.T, data []byte) {
		n, err := New(defaults(), ring.Config{}, Instance{ID: "self", StorageID: "mine"}, dir, time.Now,
			slog.New(slog.DiscardHandler), nil)
		require.NoError(t, err)
		n.member = ring.Member{ID: "self", StorageID: "mine", Epoch: 5}
		n.clusterID.Store(&rec.Cluster)
		d := &delegate{n: n}
		d.NotifyMsg(data)
		d.MergeRemoteState(data, false)
		for _, e := range n.table.Entries() {
			_, err := json.Marshal(e)
			require.NoError(t, err)
		}
		for _, msg := range d.GetBroadcasts(3, 1400) {
			_, ok := n.decode(msg)
			require.True(t, ok)
		}
		_, ok := n.decode(d.LocalState(false))
		require.True(t, ok)
		n.RingPage()
		require.GreaterOrEqual(t, n.member.Epoch, uint64(5), "the epoch must not overflow")
	})
}
