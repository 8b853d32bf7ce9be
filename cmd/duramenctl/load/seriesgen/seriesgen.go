// Package seriesgen generates synthetic series that resemble those of a Kubernetes cluster. New
// returns a Generator, whose Expected method computes a sample and whose AppendRequest1 and
// AppendRequest2 methods encode remote write requests. Every sample is a pure function of the
// configuration, the series index and the scrape number. Tests can therefore recompute the expected
// data instead of storing it.
package seriesgen

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/prometheus/model/labels"
)

// SeriesPerPod is the number of series that one pod exposes; series i belongs to pod i / SeriesPerPod.
const SeriesPerPod = len(catalog)

// Config defines the generated series and their scrape times.
type Config struct {
	// Seed determines all label values and sample values. Generators with equal configurations
	// produce identical data.
	Seed uint64
	// Series is the number of series. If it is not a multiple of SeriesPerPod, the last pod is
	// incomplete.
	Series int
	// Start is the start time of scrape 0 in milliseconds since the Unix epoch.
	Start int64
	// Interval is the time between two scrapes. Each pod is scraped at its own fixed offset within
	// the interval.
	Interval time.Duration
	// Histograms turns four series of each pod into native histograms: with integer and float
	// counts, and with exponential and custom buckets.
	Histograms bool
	// Extra labels are added to every series, so that several generators can share a tenant.
	Extra map[string]string
}

// Generator produces the labels, samples and remote write requests for one Config. It is safe for
// concurrent use.
type Generator struct {
	cfg  Config
	pods []atomic.Pointer[pod] // built lazily

	mu     sync.Mutex
	frames map[int]*frame // cache for AppendRequest2, keyed by the first series of the range
}

// pod caches the scrape offset and the label sets of one simulated pod.
type pod struct {
	offset  int64 // milliseconds after the start of each scrape
	labels  [SeriesPerPod]labels.Labels
	encoded [SeriesPerPod][]byte // labels encoded as a remote write 1.0 TimeSeries
}

// New validates cfg and returns a Generator. The labels of each pod are built on first use.
func New(cfg Config) (*Generator, error) {
	if cfg.Series <= 0 || cfg.Interval < time.Millisecond {
		return nil, fmt.Errorf("seriesgen: series and interval must be positive, got %d series every %s",
			cfg.Series, cfg.Interval)
	}
	return &Generator{
		cfg: cfg, frames: map[int]*frame{},
		pods: make([]atomic.Pointer[pod], (cfg.Series+SeriesPerPod-1)/SeriesPerPod),
	}, nil
}

// pod returns the pod of a series and builds it if needed. Concurrent callers may both build it,
// which is harmless because the results are equal.
func (g *Generator) pod(series int) *pod {
	at := &g.pods[series/SeriesPerPod]
	p := at.Load()
	if p == nil {
		p = newPod(g.cfg, series/SeriesPerPod)
		at.Store(p)
	}
	return p
}

// Forget frees the cached data for the series [from, to). Pods that lie only partly in the range
// stay cached. Freed data is rebuilt on demand. Callers that iterate over many series use Forget to
// bound memory use.
func (g *Generator) Forget(from, to int) {
	for p := (from + SeriesPerPod - 1) / SeriesPerPod; (p+1)*SeriesPerPod <= to; p++ {
		g.pods[p].Store(nil)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for s := from; s < to; s++ {
		delete(g.frames, s)
	}
}

func newPod(cfg Config, p int) *pod {
	h := mix(cfg.Seed, uint64(p))
	target := targetLabels(h, p)
	for name, value := range cfg.Extra {
		target = append(target, labels.Label{Name: name, Value: value})
	}
	result := &pod{offset: int64(h % uint64(cfg.Interval.Milliseconds()))}
	for slot, m := range catalog {
		lset := labels.New(slices.Concat(target, m.extra, []labels.Label{{Name: labels.MetricName, Value: m.name}})...)
		result.labels[slot], result.encoded[slot] = lset, encodeLabels1(lset)
	}
	return result
}

// Series returns the number of series.
func (g *Generator) Series() int { return g.cfg.Series }

// Labels returns the label set of a series.
func (g *Generator) Labels(series int) labels.Labels {
	return g.pod(series).labels[series%SeriesPerPod]
}

// Pod returns the value of the "pod" label of a series. The value is unique to the pod.
func (g *Generator) Pod(series int) string { return g.Labels(series).Get("pod") }

// Find returns the index of the series with exactly the labels lset. It returns false if there is
// no such series.
func (g *Generator) Find(lset labels.Labels) (series int, ok bool) {
	name := lset.Get("pod")
	p, err := strconv.Atoi(name[strings.LastIndexByte(name, '-')+1:])
	if err != nil || p < 0 || p >= len(g.pods) {
		return 0, false
	}

	metric := lset.Get(labels.MetricName)
	for slot := range catalog {
		series := p*SeriesPerPod + slot
		if catalog[slot].name == metric && series < g.cfg.Series && labels.Equal(lset, g.Labels(series)) {
			return series, true
		}
	}
	return 0, false
}

// Time returns the timestamp of a series' sample at the given scrape, in milliseconds since the
// Unix epoch.
func (g *Generator) Time(series, scrape int) int64 {
	return g.cfg.Start + int64(scrape)*g.cfg.Interval.Milliseconds() + g.pod(series).offset
}

// targetLabels returns the labels shared by all series of pod p. They resemble the target labels
// that the Prometheus Operator sets.
func targetLabels(h uint64, p int) []labels.Label {
	app := apps[h%uint64(len(apps))]
	node := mix(h, 1) % 250
	address := fmt.Sprintf("10.%d.%d.%d", 16+node%8, p/250%250, p%250)
	return []labels.Label{
		{Name: "cluster", Value: "prod-eu1"},
		{Name: "container", Value: app},
		{Name: "endpoint", Value: "http"},
		{Name: "instance", Value: address + ":8080"},
		{Name: "job", Value: app},
		{Name: "namespace", Value: namespaces[mix(h, 2)%uint64(len(namespaces))]},
		{Name: "node", Value: "ip-10-12-" + strconv.FormatUint(node, 10) + "-17.ec2.internal"},
		{Name: "pod", Value: fmt.Sprintf("%s-%010x-%05d", app, mix(h, 3)&0xffffffffff, p)},
		{Name: "prometheus", Value: "k8s"},
		{Name: "service", Value: app},
	}
}

// mix hashes a and b with one step of splitmix64. It is fast and gives unrelated results for
// adjacent inputs.
func mix(a, b uint64) uint64 {
	z := a + (b+1)*0x9e3779b97f4a7c15
	z = (z ^ z>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return z ^ z>>31
}
