package month

import (
	"flag"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/testseed"
)

var (
	enabled = flag.Bool("month.run", false, "Run the test, which needs the Git history and linux/amd64.")
	keepDir = flag.String("month.dir", "", "Empty directory in which to keep the logs and the data of the cluster.")
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	day  = 24 * time.Hour
	days = 30
	// longJump is less than the hour after which an ingester flushes an idle tenant.
	longJump = 30 * time.Minute

	// upgradeDay is the day on which the cluster is upgraded. New features are enabled on the next day.
	upgradeDay = 15
	// stretchEvery is the number of days between stretches.
	stretchEvery = 5
)

// month holds the cluster and everything that was written to it.
type month struct {
	*site
	rnd      *rand.Rand
	apps     *apps
	minutes  *minutes
	alerting *alerting
}

func TestMonth(t *testing.T) {
	if !*enabled {
		t.Skip("run `make suites ONLY=month`")
	}
	t.Logf("TEST_SEED=%d", testseed.Value())
	receiver := newReceiver(t)
	s := newSite(t, overrides(receiver, false))
	m := &month{
		site: s, rnd: rand.New(rand.NewPCG(testseed.Value(), 1)),
		apps: newApps(s), minutes: newMinutes(s), alerting: newAlerting(s, receiver),
	}
	usage := &usageTable{site: s}

	for n := 1; n <= days; n++ {
		switch n {
		case upgradeDay:
			m.upgrade()
			m.alerting.stretch()
		case upgradeDay + 1:
			m.setOverrides(overrides(receiver, true))
			m.alerting.useBuiltInAlertmanager()
		}
		m.advance(m.start.Add(time.Duration(n) * day))

		readRollups := m.minutes.checkAll(m.Nodes[n%len(m.Nodes)])
		require.True(t, readRollups || n <= 8, "the first week must have a rollup")
		m.apps.checkRandomPod(m.rnd, days*day)
		if n == 1 || n%stretchEvery == 0 {
			m.alerting.stretch()
		}
		usage.addRow()
	}

	for _, node := range m.Nodes {
		m.apps.checkAll(node)
		m.minutes.checkAll(node)
	}
	m.alerting.checkAll()
	usage.checkGrowth()
	m.checkFormats()
	// A jump can end a request or an idle connection, but that is rare.
	require.Less(t, m.retries, m.requests/50, "retried requests")
}

// advance jumps until the clock has reached end. After each jump, it writes the samples of the skipped time,
// and checks recent samples, which move from the ingesters to the bucket meanwhile.
func (m *month) advance(end time.Time) {
	for m.clock.Now().Before(end) {
		m.jump(longJump)
		m.apps.write(m.rnd)
		m.minutes.write()
		m.apps.checkRandomPod(m.rnd, 2*day)
	}
}
