package lifecycle

import (
	"fmt"
	"math"
	"sync"

	"github.com/prometheus/prometheus/model/labels"
)

// point identifies a sample by its series number and its timestamp in milliseconds.
type point struct {
	series int
	t      int64
}

// model records which samples were sent and which were acknowledged. Samples are never removed from
// the model.
type model struct {
	mu       sync.Mutex
	sent     map[point]uint64 // Sample values as IEEE 754 bits.
	acked    map[point]struct{}
	ackOrder []point // Samples in the order of acknowledgement.
}

func newModel() *model {
	return &model{sent: map[point]uint64{}, acked: map[point]struct{}{}}
}

// send records that a sample is about to be sent, and returns its value. The value depends only on
// p.
func (m *model) send(p point) float64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	v := float64(p.t%1_000_003)*16 + float64(p.series)
	m.sent[p] = math.Float64bits(v)
	return v
}

func (m *model) ack(ps []point) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range ps {
		if _, ok := m.acked[p]; !ok {
			m.acked[p] = struct{}{}
			m.ackOrder = append(m.ackOrder, p)
		}
	}
}

// acknowledged returns the acknowledged samples in [mint, maxt]. A query that starts after this
// call must return all of them.
func (m *model) acknowledged(mint, maxt int64) map[point]struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	must := map[point]struct{}{}
	for p := range m.acked {
		if mint <= p.t && p.t <= maxt {
			must[p] = struct{}{}
		}
	}
	return must
}

// verify checks the result of a query for [mint, maxt]. The result must contain every sample in
// must, and only samples that were sent.
func (m *model) verify(got map[point]uint64, must map[point]struct{}, mint, maxt int64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	for p, bits := range got {
		switch sent, ok := m.sent[p]; {
		case !ok:
			return fmt.Errorf("series %d at %d was never sent", p.series, p.t)
		case sent != bits:
			return fmt.Errorf("series %d at %d has a different value than was sent", p.series, p.t)
		case p.t < mint || p.t > maxt:
			return fmt.Errorf("series %d at %d is not in [%d, %d]", p.series, p.t, mint, maxt)
		}
	}
	missing, example := 0, point{t: math.MaxInt64}
	for p := range must {
		if _, ok := got[p]; !ok {
			missing++
			if p.t < example.t {
				example = p
			}
		}
	}
	if missing > 0 {
		return fmt.Errorf("%d of %d acknowledged samples are missing, the oldest is series %d at %d",
			missing, len(must), example.series, example.t)
	}
	return nil
}

func (m *model) size() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.ackOrder)
}

func (m *model) nth(i int) point {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.ackOrder[i]
}

const seriesLabel = "series"

func seriesLabels(series int) labels.Labels {
	return labels.FromStrings(labels.MetricName, "life", seriesLabel, fmt.Sprint(series))
}
