package simulation

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/prompb"
)

// trafficInterval is the time between the rounds of the clients. The microsecond keeps their requests
// from racing with the steps of a scenario, and the odd length moves them relative to the WAL sync.
const trafficInterval = 1700*time.Millisecond + time.Microsecond

var errWarning = errors.New("the result has a warning")

// traffic is the state of a cluster's clients.
type traffic struct {
	ledger                    writeLog
	writeTargets, readTargets atomic.Pointer[[]*member]
	endTraffic                context.CancelFunc

	// sparse reduces the traffic for scenarios of hours.
	sparse atomic.Bool
	// strict makes each failed request and each warning a violation. Clients then use only ready members.
	strict atomic.Bool
	// hasHAPair adds the writes of an HA pair.
	hasHAPair atomic.Bool
}

// sendTo selects the members that clients use, until a member is added or removed.
func (c *cluster) sendTo(writeTargets, readTargets []*member) {
	c.writeTargets.Store(&writeTargets)
	c.readTargets.Store(&readTargets)
}

// processes returns the processes of the members that are up and have the role. "" matches all roles.
func processes(members []*member, role string) (up []*process) {
	for _, m := range members {
		if p := m.process.Load(); p != nil && m.has(role) {
			up = append(up, p)
		}
	}
	return up
}

func (c *cluster) startTraffic() {
	ctx, cancel := context.WithCancel(context.Background())
	c.endTraffic, c.ledger.value = cancel, float64(len(c.clusters))
	c.sendTo(nil, nil)
	c.goroutines.Go(func() {
		rnd := rand.New(rand.NewPCG(1, 1))
		for round := 0; ctx.Err() == nil; round++ {
			if time.Sleep(trafficInterval); c.sparse.Load() && round%100 != 0 {
				continue
			}
			distributors := processes(*c.writeTargets.Load(), "distributor")
			c.send(rnd, distributors, c.write)
			for replica := 0; replica < 2 && c.hasHAPair.Load(); replica++ {
				c.send(rnd, distributors, func(p *process) error { return p.pushReplica(replica) })
			}
			read := []reader{(*process).query, (*process).remoteRead}[rnd.IntN(2)]
			window := []time.Duration{2 * time.Minute, history}[rnd.IntN(2)] // Only the long window reads blocks.
			queriers := processes(*c.readTargets.Load(), "querier")
			c.send(rnd, queriers, func(p *process) error { return c.read(p, read, window) })
		}
	})
}

// send runs a request against a random process in the background.
func (c *cluster) send(rnd *rand.Rand, targets []*process, request func(*process) error) {
	if len(targets) == 0 {
		return
	}
	p, strict := targets[rnd.IntN(len(targets))], c.strict.Load()
	c.goroutines.Go(func() {
		if strict && p.checkReady() != nil {
			return
		}
		if err := request(p); err != nil && strict && !p.isolated.Load() {
			c.violate("%v", err)
		}
	})
}

func (c *cluster) write(p *process) error {
	t := c.ledger.send()
	var series []prompb.TimeSeries
	for i := range seriesCount {
		series = append(series, sample("m", t, c.ledger.value, "i", strconv.Itoa(i)))
	}
	err := p.push(series...)
	if err == nil {
		c.ledger.Acknowledge(t)
	}
	return err
}

// read checks one response against the ledger. It returns an error if the response reports a problem.
func (c *cluster) read(p *process, read reader, window time.Duration) error {
	start := readEnd().Add(-window)
	required := c.ledger.Required(func(t model.Time) bool { return t > start })
	result, warnings, err := read(p, "m", window)
	if err != nil {
		return err
	}
	if len(warnings) > 0 {
		required, err = nil, fmt.Errorf("%s: %w: %v", p.name, errWarning, warnings)
	}
	if wrong := c.ledger.check(result, required); wrong != nil {
		c.violate("%s: %v", p.name, wrong)
	}
	return err
}

// readAll reads from each running querier. Each reader runs twice, because queriers rotate their zones.
func (c *cluster) readAll() (err error) {
	for _, p := range processes(c.members, "querier") {
		for range 2 {
			err = errors.Join(err, c.read(p, (*process).query, history))
		}
		for range 2 {
			err = errors.Join(err, c.read(p, (*process).remoteRead, history))
		}
	}
	return err
}

// awaitWrite waits until each running distributor has acknowledged a write.
func (c *cluster) awaitWrite() {
	c.t.Helper()
	for _, p := range processes(c.members, "distributor") {
		c.await(func() error { return c.write(p) })
	}
}

// awaitComplete waits until writes succeed, and all running queriers return results without a warning.
func (c *cluster) awaitComplete() {
	c.t.Helper()
	c.awaitWrite()
	c.await(c.readAll)
}

// readWithout reads while the given members are down. It returns the errors and warnings.
func (c *cluster) readWithout(members ...*member) error {
	c.t.Helper()
	for _, m := range members {
		m.kill()
	}
	time.Sleep(5 * time.Second)
	err := c.readAll()
	c.start(members...)
	return err
}

// idle lets a long time pass with little traffic.
func (c *cluster) idle(d time.Duration) {
	c.sparse.Store(true)
	time.Sleep(d)
	c.sparse.Store(false)
}
