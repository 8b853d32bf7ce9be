package simulation

import (
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"
)

// This file checks the series that Duramen derives from writes: rule results and deduplicated HA pairs.

const ruleInterval = 30 * time.Second

// addRuleAndHAPair starts an HA pair, and stores a rule that counts the samples of the ledger.
func (c *cluster) addRuleAndHAPair() {
	c.hasHAPair.Store(true)
	group := fmt.Appendf(nil,
		"{name: g, interval: %s, rules: [{record: counted, expr: 'sum(count_over_time(m[%[1]s])) or vector(0)'}]}",
		ruleInterval)
	_, err := c.members[0].running().call(http.MethodPost, "/prometheus/config/v1/rules/simulation", group)
	require.NoError(c.t, err)
}

// pushReplica writes one scrape of a replica of the HA pair. The value identifies the replica.
func (p *process) pushReplica(replica int) error {
	return p.push(sample("paired", model.Now()-model.Time(replica), float64(replica),
		"__replica__", strconv.Itoa(replica), "cluster", "pair"))
}

// awaitSeries returns the samples of a metric with one series, once the series has caught up with the present.
func (c *cluster) awaitSeries(metric string) (samples []model.SamplePair) {
	c.t.Helper()
	now := model.Now()
	c.await(func() error {
		result, _, err := processes(c.members, "querier")[0].query(metric, history)
		if err != nil {
			return err
		}
		if len(result) != 1 {
			return fmt.Errorf("%s has %d series", metric, len(result))
		}
		if samples = result[0].Values; samples[len(samples)-1].Timestamp < now {
			return fmt.Errorf("%s has no current sample", metric)
		}
		return nil
	})
	return samples
}

// checkHAPair checks that no sample of one replica lies between two consecutive scrapes of the other.
func (c *cluster) checkHAPair() {
	s := c.awaitSeries("paired")
	for i := 2; i < len(s); i++ {
		alternates := s[i].Value != s[i-1].Value && s[i-1].Value != s[i-2].Value
		if alternates && s[i].Timestamp.Sub(s[i-2].Timestamp) < trafficInterval*3/2 {
			c.violate("the replicas of the HA pair interleave: %v", s[i-2:i+1])
		}
	}
}

// checkRule checks that no evaluation is missing, and that each has read all acknowledged samples. It
// does not apply after faults that cause warnings, because a rule then writes incomplete results.
func (c *cluster) checkRule() {
	results := c.awaitSeries("counted")
	for i, r := range results {
		if i > 0 && r.Timestamp.Sub(results[i-1].Timestamp) != ruleInterval {
			c.violate("rule evaluations are missing before %s", r.Timestamp.Time().UTC())
		}
		want := 0
		for _, t := range c.ledger.Required(nil) {
			if r.Timestamp.Add(-ruleInterval) < t && t <= r.Timestamp {
				want += seriesCount
			}
		}
		if int(r.Value) < want {
			c.violate("the rule counts %v of %d samples at %s", r.Value, want, r.Timestamp.Time().UTC())
		}
	}
}
