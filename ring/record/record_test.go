package record

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// recordOf returns an open record with epoch 5. Each word of disks is a zone letter, followed by flags
// for events of epoch 3: R (retired), A (abandoned) and U (unproven). The flag N is a join in epoch 4.
func recordOf(factor int, disks string) *Record {
	r := &Record{Cluster: "bucket/1", Epoch: 5, Phase: Open, Factor: factor}
	for word := range strings.FieldsSeq(disks) {
		d := Disk{StorageID: word[:1], Instance: word[:1], Zone: word[:1], Joined: 1}
		for _, event := range word[1:] {
			switch event {
			case 'R':
				d.Retired = 3
			case 'A':
				d.Retired, d.Abandoned = 3, 3
			case 'U':
				d.Started, d.Unproven = 3, true
			case 'N':
				d.Joined = 4
			}
		}
		r.Disks = append(r.Disks, d)
	}
	return r
}

// These reports are named after their evidence for epoch 3.
var (
	stale    = Report{Stored: 2, Uploaded: 2, UploadedProven: 2}
	stored   = Report{Stored: 3}
	uploaded = Report{Stored: 3, Uploaded: 3, Floor: 20}
	proven   = Report{Stored: 3, Uploaded: 3, UploadedProven: 3, Floor: 10}
)

func TestAdvance(t *testing.T) {
	const now = 99
	for name, c := range map[string]struct {
		factor  int
		disks   string
		a, b, c Report
		want    string
		floor   int64
	}{
		"no change":                   {3, "a b c", proven, proven, proven, "", 0},
		"settle":                      {3, "aU b c", stale, uploaded, proven, "settle a", 20},
		"settle needs all peers":      {3, "aU b c", proven, stale, proven, "", 0},
		"settle skips a new disk":     {3, "aU b cN", stale, proven, stale, "settle a", 10},
		"settle skips abandoned disk": {3, "aU b cA", stale, proven, stale, "settle a", now},
		"settle needs a retired peer": {3, "aU b cR", stale, proven, stale, "", 0},
		"settle without peers":        {1, "aU", stale, stale, stale, "settle a", now},
		"scale-down":                  {3, "aR b c", proven, stored, stored, "release a", 10},
		"scale-down needs the fence":  {3, "aR b c", proven, stored, stale, "", 0},
		"scale-down needs proof":      {3, "aR b c", uploaded, stored, stored, "", 0},
		"replacement":                 {3, "aR b c", stale, proven, proven, "release a", 10},
		"replacement needs proof":     {3, "aR b c", stale, proven, uploaded, "", 0},
		"replacement needs a replica": {1, "aR b c", stale, proven, proven, "", 0},
		"abandoned peer":              {3, "aR bA c", stale, stale, proven, "", 0},
		"abandoned":                   {1, "aA b c", stale, uploaded, uploaded, "release a", now},
		"abandoned needs uploads":     {3, "aA b c", stale, uploaded, stored, "", 0},
	} {
		r := recordOf(c.factor, c.disks)
		reports := Reports{"a": c.a, "b": c.b, "c": c.c}
		require.Equal(t, c.want, strings.Join(r.Advance(reports, now), ","), name)
		require.Equal(t, c.floor, r.Floor, name)
		require.Equal(t, c.want != "", r.FloorEpoch == r.Epoch, name)
		require.Empty(t, r.Advance(reports, now), name)
	}
}

func TestFactorChangeNeedsAllUploads(t *testing.T) {
	r := recordOf(2, "a b c")
	r.Epoch = 3
	require.ErrorContains(t, r.ChangeFactor(4), "only 3 zones")
	require.NoError(t, r.ChangeFactor(3))
	require.Equal(t, r.Epoch, r.Fence)
	require.ErrorContains(t, r.ChangeFactor(1), "earlier change")
	require.True(t, r.NeedsUpload(r.Disks[2], stored, nil))
	require.Empty(t, r.Advance(Reports{"a": proven, "b": proven, "c": stored}, 99))

	require.Len(t, r.Advance(Reports{"a": proven, "b": proven, "c": uploaded}, 99), 1)
	require.False(t, r.Pending())
	require.Equal(t, uploaded.Floor, r.Floor)
}

func TestNeedsUpload(t *testing.T) {
	for _, c := range []struct {
		disks         string
		report        Report
		running, want bool
	}{
		{"a b", stale, false, false},
		{"aU b", stale, true, false},
		{"aR b", uploaded, true, true},
		{"aR b", proven, true, false},
		{"aRU b", stale, true, false},
		{"aU bU", stale, true, true},
		{"a bU", uploaded, true, false},
		{"aN bU", stale, true, false},
		{"a bR", uploaded, false, true},
		{"a bR", proven, false, false},
		{"a bR", stale, true, false},
		{"aU bR", stale, false, false},
		{"aU bA", stale, false, true},
		{"a bR cA", uploaded, false, false},
	} {
		r, running := recordOf(3, c.disks), func(Disk) bool { return c.running }
		require.Equal(t, c.want, r.NeedsUpload(r.Disks[0], c.report, running), "%+v", c)
		r.Phase = Migrating
		require.False(t, r.NeedsUpload(r.Disks[0], c.report, running), "%+v", c)
	}
}

func TestJoin(t *testing.T) {
	r := recordOf(1, "")
	for i, c := range []struct {
		instance, zone string
		ordinal        int
		want           string
		replaces       bool
	}{
		{"p", "a", 7, "a/7", false},
		{"q", "a", -1, "a/0", false},
		{"r", "a", -1, "a/1", false},
		{"p", "a", -1, "a/7", true},
		{"p", "b", -1, "b/0", true},
		{"s", "a", 7, "a/7", false},
		{"t", "", 4, "virtual-1/4", false},
	} {
		r = r.Next()
		d := Disk{StorageID: fmt.Sprint(i), Instance: c.instance, Zone: c.zone, Ordinal: c.ordinal}
		require.NoError(t, r.Join(d, 3+i))
		d = *r.Holder(c.instance)
		require.Equal(t, c.want, fmt.Sprint(d.Zone, "/", d.Ordinal), i)
		require.Equal(t, r.Epoch, d.Joined, i)
		require.Equal(t, c.replaces, r.Fence == r.Epoch, i)
	}
	require.Equal(t, 3, r.Factor, "only the first disk sets the factor")
	require.ErrorContains(t, r.Join(Disk{Instance: "u", Zone: "a"}, 3), `ordinal 0 of zone "a" belongs to q`)
	r.PreviousFactor = 5
	require.ErrorContains(t, r.Join(Disk{Instance: "u"}, 3), "while the replication factor changes")
}

func TestCheckIntroduced(t *testing.T) {
	for _, c := range []struct {
		factor, previous int
		disks, informed  string
		want             bool
	}{
		{3, 0, "", "", true},
		{3, 0, "a", "", true},
		{3, 1, "a", "", false},
		{1, 0, "a", "", false},
		{3, 0, "a b", "", false},
		{3, 0, "a b", "a", true},
		{3, 0, "a b c", "a", false},
		{3, 0, "a b c", "ab", true},
		{3, 0, "a a b c", "a", false},
		{3, 0, "a b cN", "c", false},
		{3, 0, "a b cR", "a", false},
		{3, 0, "a b cA", "a", true},
	} {
		r := recordOf(c.factor, c.disks)
		r.PreviousFactor = c.previous
		err := r.CheckIntroduced(4, func(d Disk) bool { return strings.Contains(c.informed, d.Zone) })
		require.Equal(t, c.want, err == nil, "%+v", c)
	}
}

func TestReadQuorum(t *testing.T) {
	for _, c := range []struct{ factor, previous, zones, overlapping, complete int }{
		{1, 0, 3, 3, 3},
		{2, 0, 2, 1, 2},
		{3, 0, 1, 2, 2},
		{3, 0, 3, 2, 2},
		{3, 0, 4, 3, 3},
		{3, 1, 3, 3, 3},
		{3, 5, 5, 4, 4},
	} {
		overlapping, complete := (&Record{Factor: c.factor, PreviousFactor: c.previous}).ReadQuorum(c.zones)
		require.Equal(t, []int{c.overlapping, c.complete}, []int{overlapping, complete}, "%+v", c)
	}
}

func TestLostRangeNeedsLossOfQuorum(t *testing.T) {
	for _, c := range []struct {
		factor int
		disks  string
		want   bool
	}{{1, "a", true}, {3, "a b", false}, {3, "a aA", false}, {3, "a bRU", false}, {3, "a bA", true}} {
		abandoned, damaged := recordOf(c.factor, c.disks), recordOf(c.factor, c.disks)
		abandoned.Abandon(&abandoned.Disks[0], 10)
		damaged.MarkUnproven(&damaged.Disks[0], false, 20)
		damaged.MarkUnproven(&damaged.Disks[0], true, 10)
		damaged.MarkUnproven(&damaged.Disks[0], true, 5) // The range must not shrink.
		for _, r := range []*Record{abandoned, damaged} {
			require.Equal(t, r.Epoch, r.Fence)
			require.Equal(t, c.want, r.Lost.Overlaps(9, 9), "%+v", c)
			require.Equal(t, c.want, r.Lost.Overlaps(-9, 0), "%+v", c)
			require.False(t, r.Lost.Overlaps(10, 11), "%+v", c)
		}
	}
}

func TestRecordOpensAfterAllDisksRegister(t *testing.T) {
	r, disks := recordOf(1, ""), recordOf(3, "a b c").Disks
	r.Reserve("old", "old")
	require.Empty(t, r.Advance(nil, 0))
	r.Register(disks[0], disks[1:2], 3)
	r.Register(disks[1], disks, 5)
	require.Len(t, r.Disks, 3)
	require.Empty(t, r.Advance(nil, 0))
	require.ErrorContains(t, r.CheckOpen(), "waiting for c:")

	registered, abandoned := r.Next(), r.Next()
	registered.Register(disks[2], nil, 3)
	abandoned.Abandon(abandoned.Find("c"), 10)
	require.True(t, abandoned.Lost.Overlaps(0, 0))
	for _, r := range []*Record{registered, abandoned} {
		require.Equal(t, []string{"open the record"}, r.Advance(nil, 0))
		require.NoError(t, r.CheckOpen())
		require.Equal(t, []int{1, 3}, []int{r.PreviousFactor, r.Factor})
		require.Equal(t, r.Epoch, r.FactorFence)
	}
}

func TestRemovalRisks(t *testing.T) {
	running := func(d Disk) bool { return d.Zone == "b" }
	for disks, want := range map[string]int{"a b": 0, "a aU b": 0, "a bU": 1, "a bA": 1, "a b c": 1} {
		require.Len(t, recordOf(3, disks).RemovalRisks(Disk{Zone: "a"}, running), want, disks)
	}
	require.Len(t, recordOf(1, "a b").RemovalRisks(Disk{Zone: "a"}, running), 1)
}
