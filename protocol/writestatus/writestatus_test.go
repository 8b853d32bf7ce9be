package writestatus

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func at(second int) time.Time { return time.Unix(1_800_000_000+int64(second), 0) }

// track returns the report of a distributor after one event per second: + is an accepted write, - is a
// failed write, and any other character is no write.
func track(events string) Report {
	var t Tracker
	for i, event := range events {
		switch event {
		case '+':
			t.Accepted(at(i), at(i).UnixMilli())
		case '-':
			t.Failed(at(i), at(i))
		}
	}
	return Report{Tenants: map[string]Tenant{"a": t.Status(at(len(events)))}}
}

func TestOutageNeedsAllWritesToFail(t *testing.T) {
	for _, test := range []struct {
		name         string
		distributors []string
		start, end   int
	}{
		{"short failure", []string{"++---++"}, 0, 0},
		{"some writes fail all the time", []string{"+--+--+--+--+--"}, 0, 0},
		{"ongoing", []string{"++--------"}, 2, 9},
		{"ended", []string{"++-..-..-.++"}, 2, 8},
		{"another distributor accepts writes", []string{"++--------", "++++++++++"}, 0, 0},
		{"another distributor gets no writes", []string{"++--------", "+........."}, 2, 9},
		{"one distributor recovers first", []string{"++--------------", "+++-------++++++"}, 2, 10},
		{"a new distributor starts", []string{"++--------------", "..........++++++"}, 2, 10},
	} {
		var reports []Report
		for _, events := range test.distributors {
			reports = append(reports, track(events))
		}
		got := Merge(reports)["a"]
		if test.end == 0 {
			require.Zero(t, got.OutageEnd, test.name)
			continue
		}
		require.Equal(t, at(test.start).UnixMilli(), got.OutageStart, test.name)
		require.Equal(t, at(test.end).UnixMilli(), got.OutageEnd, test.name)
	}
}

func TestWriteThatTimesOutIsAnOutage(t *testing.T) {
	var tracker Tracker
	tracker.Failed(at(0), at(30))
	require.Equal(t, at(0).UnixMilli(), tracker.Status(at(30)).OutageStart)
	require.Zero(t, tracker.Status(at(31).Add(MaxWait)).OutageStart)
}

func TestDeliveredUpToFollowsTheSlowestClient(t *testing.T) {
	var tracker Tracker
	tracker.Accepted(at(0), at(-300).UnixMilli())
	tracker.Accepted(at(12), at(12).UnixMilli())
	tracker.Accepted(at(13), 0) // metadata only
	require.Equal(t, at(-300).UnixMilli(), tracker.Status(at(19)).DeliveredUpTo)
	require.Equal(t, at(12).UnixMilli(), tracker.Status(at(20)).DeliveredUpTo)
	require.Zero(t, tracker.Status(at(30)).DeliveredUpTo)
}

func TestUptimeRestartsAfterAGap(t *testing.T) {
	var u Uptime
	require.Zero(t, u.At(at(0)))
	u.Observe(at(0))
	u.Observe(at(10))
	require.Equal(t, 12*time.Second, u.At(at(12)))
	require.Zero(t, u.At(at(40)))
	u.Observe(at(40))
	require.Equal(t, time.Second, u.At(at(41)))
}
