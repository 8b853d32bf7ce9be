// Package loadplan defines the samples of a load test run. A Config determines the tenants, the
// simulated pods that are alive at each scrape, and the requests that carry their samples. New
// turns a Config into a Plan. The package is deterministic and does no I/O, so the sender (loadgen)
// and the verifier (loadverify) compute the same samples independently.
//
// A chunk, in this package, is a fixed group of consecutive pods whose samples share a request. It
// is unrelated to a TSDB chunk.
package loadplan

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"sort"
	"strconv"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
	"github.com/duramendb/duramen/cmd/duramenctl/load/writeclient"
)

// RunLabel is the label that every series of a load run carries. Its value is the name of the run.
// Verification reports any sample with this label that was not sent.
const RunLabel = "load_run"

// maxPods limits the total number of pods per tenant. 10 million pods have 500 million series and
// need an 80 MB pod table.
const maxPods = 10_000_000

// Config defines a load run. Equal configurations produce identical samples.
type Config struct {
	// Seed determines the generated label values and sample values.
	Seed uint64 `json:"seed"`
	// Tenants lists the tenant IDs. Each tenant gets different series. Use a single empty ID for a
	// server without multi-tenancy.
	Tenants []string `json:"tenants"`
	// Series is the number of active series per tenant. It must be a multiple of
	// seriesgen.SeriesPerPod.
	Series int `json:"series"`
	// Start is the time of the first scrape in milliseconds since the Unix epoch. Interval is the
	// time between scrapes, and Scrapes is their number.
	Start    int64         `json:"start"`
	Interval time.Duration `json:"interval_ns"`
	Scrapes  int           `json:"scrapes"`
	// Histograms turns four series of each pod into native histograms.
	Histograms bool `json:"histograms"`
	// Churn is the fraction of pods that are replaced per hour. Pods are replaced one at a time.
	Churn float64 `json:"churn"`
	// PerRequest is the number of samples per request. It must be a multiple of
	// seriesgen.SeriesPerPod.
	PerRequest int `json:"per_request"`
	// Protocols lists the remote write versions. Requests rotate through them.
	Protocols []writeclient.Version `json:"protocols"`
	// Unnamed omits RunLabel, so that benchmark results stay comparable with other measurements.
	// Such a run cannot be verified.
	Unnamed bool `json:"unnamed,omitempty"`
}

// Validate checks the configuration.
func (c *Config) Validate() error {
	tenants := slices.Clone(c.Tenants)
	slices.Sort(tenants)
	switch {
	case len(tenants) == 0:
		return fmt.Errorf("tenants must not be empty")
	case len(slices.Compact(tenants)) != len(c.Tenants):
		return fmt.Errorf("tenants must be unique, got %v", c.Tenants)
	case c.Series < seriesgen.SeriesPerPod || c.Series%seriesgen.SeriesPerPod != 0:
		return fmt.Errorf("series must be a positive multiple of %d (the series per pod), got %d",
			seriesgen.SeriesPerPod, c.Series)
	case c.PerRequest < seriesgen.SeriesPerPod || c.PerRequest%seriesgen.SeriesPerPod != 0:
		return fmt.Errorf("samples per request must be a positive multiple of %d (the series per pod), got %d",
			seriesgen.SeriesPerPod, c.PerRequest)
	case c.Interval < time.Millisecond || c.Interval%time.Millisecond != 0:
		return fmt.Errorf("interval must be a positive whole number of milliseconds, got %s", c.Interval)
	case c.Scrapes <= 0 || int64(c.Scrapes) > math.MaxInt64/4/int64(c.Interval):
		return fmt.Errorf("%d scrapes every %s: the run must have at least one scrape and last at most 73 years",
			c.Scrapes, c.Interval)
	case c.Churn < 0 || c.Churn > 100 || math.IsNaN(c.Churn):
		return fmt.Errorf("churn (the fraction of series replaced per hour) must be between 0 and 100, got %v", c.Churn)
	case len(c.Protocols) == 0:
		return fmt.Errorf("at least one remote write protocol version is required")
	}
	for _, v := range c.Protocols {
		if v != writeclient.V1 && v != writeclient.V2 {
			return fmt.Errorf("remote write protocol version must be 1 or 2, got %d", v)
		}
	}
	return nil
}

// Run returns the name of the run, which is the value of RunLabel. The name includes a hash of all
// settings that determine the samples, so runs with different samples get different names.
func (c *Config) Run() string {
	same := *c
	same.Tenants, same.PerRequest, same.Protocols = nil, 0, nil
	data, err := json.Marshal(same)
	if err != nil {
		panic("BUG: marshal load plan config: " + err.Error()) // Validate rejects NaN, the only value that can fail.
	}
	sum := sha256.Sum256(data)
	return strconv.FormatUint(c.Seed, 10) + "-" + hex.EncodeToString(sum[:4])
}

// Plan maps the samples of a load run to scrapes, pods and requests, and builds those requests. It
// is safe for concurrent use.
type Plan struct {
	cfg         Config
	pods        int                    // number of pods alive at any time
	allPods     int                    // number of pods over the whole run
	perRequest  int                    // number of pods per request
	replacement int64                  // nanoseconds between two pod replacements, or 0 without churn
	gens        []*seriesgen.Generator // indexed by tenant
}

// New validates cfg and returns its Plan. The series are built lazily.
func New(cfg Config) (*Plan, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	p := &Plan{cfg: cfg, pods: cfg.Series / seriesgen.SeriesPerPod, perRequest: cfg.PerRequest / seriesgen.SeriesPerPod}
	if cfg.Churn > 0 {
		p.replacement = max(1, int64(float64(time.Hour)/(cfg.Churn*float64(p.pods))))
	}
	p.allPods = p.firstPod(cfg.Scrapes-1) + p.pods
	if p.allPods > maxPods {
		return nil, fmt.Errorf("the run has %d series per tenant in total, which exceeds the limit of %d",
			p.allPods*seriesgen.SeriesPerPod, maxPods*seriesgen.SeriesPerPod)
	}

	extra := map[string]string{RunLabel: cfg.Run()}
	if cfg.Unnamed {
		extra = nil
	}
	for i := range cfg.Tenants {
		gen, err := seriesgen.New(seriesgen.Config{
			// Use a different seed per tenant, so that a sample stored for the wrong tenant is
			// detected.
			Seed: cfg.Seed + uint64(i)*0x9e3779b97f4a7c15, Series: p.allPods * seriesgen.SeriesPerPod,
			Start: cfg.Start, Interval: cfg.Interval, Histograms: cfg.Histograms, Extra: extra,
		})
		if err != nil {
			return nil, err
		}
		p.gens = append(p.gens, gen)
	}
	return p, nil
}

// Config returns the configuration of the plan.
func (p *Plan) Config() Config { return p.cfg }

// Tenants returns the tenant IDs. All other methods identify a tenant by its index in this slice.
func (p *Plan) Tenants() []string { return p.cfg.Tenants }

// Pods returns the number of pods per tenant over the whole run, including replaced pods.
func (p *Plan) Pods() int { return p.allPods }

// Chunks returns the number of chunks per tenant. A chunk is a group of pods whose samples of one
// scrape are sent in one request.
func (p *Plan) Chunks() int { return (p.allPods + p.perRequest - 1) / p.perRequest }

// Chunk returns the index of the chunk, the group of pods that share a request, to which pod
// belongs.
func (p *Plan) Chunk(pod int) int { return pod / p.perRequest }

// firstPod returns the oldest pod that is alive at a scrape. Pods are replaced in the order of their numbers.
func (p *Plan) firstPod(scrape int) int {
	if p.replacement == 0 {
		return 0
	}
	return int(int64(scrape) * int64(p.cfg.Interval) / p.replacement)
}

// Alive returns the scrapes [from, to) at which a pod is alive.
func (p *Plan) Alive(pod int) (from, to int) {
	from = sort.Search(p.cfg.Scrapes, func(s int) bool { return p.firstPod(s)+p.pods > pod })
	to = sort.Search(p.cfg.Scrapes, func(s int) bool { return p.firstPod(s) > pod })
	return from, to
}

// AliveChunks returns the range [from, to) of chunks that have at least one live pod at the given
// scrape.
func (p *Plan) AliveChunks(scrape int) (from, to int) {
	first := p.firstPod(scrape)
	return p.Chunk(first), p.Chunk(first+p.pods-1) + 1
}

// Span returns the series [from, to) of a chunk that are alive at a scrape.
func (p *Plan) Span(chunk, scrape int) (from, to int) {
	first := p.firstPod(scrape)
	from = max(first, chunk*p.perRequest)
	to = max(from, min(first+p.pods, (chunk+1)*p.perRequest))
	return from * seriesgen.SeriesPerPod, to * seriesgen.SeriesPerPod
}

// Version returns the remote write version of the request for the given chunk and scrape.
func (p *Plan) Version(chunk, scrape int) writeclient.Version {
	return p.cfg.Protocols[(chunk+scrape)%len(p.cfg.Protocols)]
}

// Begin returns the start time of a scrape in milliseconds since the Unix epoch. The samples of the
// scrape lie in [Begin(scrape), Begin(scrape+1)).
func (p *Plan) Begin(scrape int) int64 {
	return p.cfg.Start + int64(scrape)*p.cfg.Interval.Milliseconds()
}

// PerScrape returns the number of samples per scrape and tenant.
func (p *Plan) PerScrape() int { return p.pods * seriesgen.SeriesPerPod }

// Requests returns the total number of requests in the run.
func (p *Plan) Requests() int {
	n := 0
	for scrape := range p.cfg.Scrapes {
		from, to := p.AliveChunks(scrape)
		n += (to - from) * len(p.cfg.Tenants)
	}
	return n
}

// Samples returns the total number of samples in the run.
func (p *Plan) Samples() int64 {
	return int64(p.PerScrape()) * int64(p.cfg.Scrapes) * int64(len(p.cfg.Tenants))
}

// Generator returns the series generator of the tenant with the given index.
func (p *Plan) Generator(tenant int) *seriesgen.Generator { return p.gens[tenant] }

// AppendRequest appends the uncompressed remote write request for a tenant's chunk and scrape to
// dst.
func (p *Plan) AppendRequest(dst []byte, tenant, chunk, scrape int) []byte {
	from, to := p.Span(chunk, scrape)
	if p.Version(chunk, scrape) == writeclient.V1 {
		return p.gens[tenant].AppendRequest1(dst, scrape, from, to)
	}
	return p.gens[tenant].AppendRequest2(dst, scrape, from, to)
}

// Forget frees the cached series of a chunk. Call it after the chunk's last request. The series are
// rebuilt if they are needed again.
func (p *Plan) Forget(tenant, chunk int) { p.gens[tenant].Forget(p.chunkSeries(chunk)) }

func (p *Plan) chunkSeries(chunk int) (from, to int) {
	return chunk * p.perRequest * seriesgen.SeriesPerPod, min((chunk+1)*p.perRequest,
		p.allPods) * seriesgen.SeriesPerPod
}
