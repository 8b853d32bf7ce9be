package pushgateway

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/ingest/exposition"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/inflight"
)

const (
	// pushTimeout bounds a push. It must be shorter than offset. The difference allows for clock skew.
	pushTimeout = 30 * time.Second
	// seriesBytes estimates the memory that a push holds for each series, without its labels.
	seriesBytes = 200
)

// push holds the state of one request.
type push struct {
	*Gateway

	tenantID string
	group    group
	method   string
	// memory is charged for the fields below. The memory of the body is released before the push ends.
	memory inflight.Account

	stored []sample // latest samples of the group before the push
	t      int64    // timestamp of all samples of the push

	pushed   map[string]bool // the series of the body, keyed by labels.Labels.Bytes
	written  map[string]bool // like pushed, but after relabeling and without the dropped series
	replaced map[string]bool // the metric names that a POST replaces
	// replacedBuckets is like replaced, but only for series with the label le. A gauge can have the same name.
	replacedBuckets map[string]bool
}

// ServeHTTP serves PUT, POST and DELETE /metrics/job/<job>{/<label>/<value>}. The request context must
// carry the tenant ID. Success is always 202, because Flink's client accepts no other status.
func (g *Gateway) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	ctx, cancel := context.WithTimeout(req.Context(), pushTimeout)
	defer cancel()
	if err := g.serve(w, req.WithContext(ctx)); err != nil {
		distributor.RespondError(w, err)
		return
	}
	w.WriteHeader(http.StatusAccepted)
}

// serve first stores the values of the body. Only if none was rejected, it ends the series that the
// push replaces, and updates the push time.
func (g *Gateway) serve(w http.ResponseWriter, req *http.Request) (err error) {
	ctx := req.Context()
	p := &push{
		Gateway: g, method: req.Method, memory: g.inflight.AccountFor(req),
		pushed: map[string]bool{}, written: map[string]bool{},
		replaced: map[string]bool{}, replacedBuckets: map[string]bool{},
	}
	defer p.memory.Close()
	if p.tenantID, err = tenant.FromContext(ctx); err != nil {
		return err
	}
	if p.group, err = parseGroup(req.URL.EscapedPath()); err != nil {
		return err
	}
	if err := p.readGroup(ctx); err != nil {
		return err
	}
	if req.Method == http.MethodDelete {
		return g.write(ctx, p.tenantID, p.t, p.staleMarkers(), service.Wait)
	}

	result, err := g.distributor.WriteHTTP(w, req, distributor.Upload{
		Format: "pushgateway", Memory: &p.memory, KeepLabel: groupLabel,
		Convert: func(in distributor.Input, r *remotewrite.Request) error {
			return p.convert(in, req.Header.Get("Content-Type"), r)
		},
	})
	if err != nil {
		return err
	}
	// A superseded sample has lost against a concurrent push, which counts as the later push.
	if slices.ContainsFunc(result.Rejected, func(r distributor.Rejection) bool { return !r.Superseded() }) {
		return errkind.New(errkind.Invalid, "%sthe push is incomplete: no series was removed from the group, and "+
			"%s was not updated", result.Explain(), pushTimeMetric)
	}

	pushTime := timeSample(pushTimeMetric, p.t)
	pushTime.Labels = p.group.labeler()(pushTime.Labels)
	if err := g.write(ctx, p.tenantID, p.t, append(p.staleMarkers(), pushTime), service.Wait); err != nil {
		return err
	}
	return g.register(ctx, p.tenantID)
}

// readGroup reads the group's series, and chooses a timestamp that is later than all their samples.
func (p *push) readGroup(ctx context.Context) error {
	inGroup := labels.MustNewMatcher(labels.MatchEqual, groupLabel, p.group.String())
	if err := p.readPushed(ctx, p.tenantID, inGroup, p); err != nil {
		return err
	}

	p.t = time.Now().UnixMilli()
	for _, s := range p.stored {
		p.t = max(p.t, s.T+1)
	}
	return nil
}

// reset implements collector. The samples of a failed attempt stay charged until the push ends.
func (p *push) reset() { p.stored = nil }

// add implements collector.
func (p *push) add(s sample) error {
	p.stored = append(p.stored, s)
	return p.memory.Charge(sampleBytes(s))
}

// convert adds the samples of the body to r.
func (p *push) convert(in distributor.Input, contentType string, r *remotewrite.Request) error {
	addLabels := p.group.labeler()
	limits := p.limits.For(p.tenantID)
	haCluster, haReplica := limits.HAClusterLabel, limits.HAReplicaLabel
	add := func(s *exposition.Sample) error {
		s.T = p.t
		name, key := s.Labels.Get(labels.MetricName), string(s.Labels.Bytes(nil))
		switch {
		case name == pushTimeMetric:
			// The Gateway sets this metric. The charge limits the time spent on the labels of such samples.
			return r.Charge(len(key))
		case s.HasTimestamp:
			return errkind.New(errkind.Invalid, "pushed samples must not have a timestamp: %.500s", s.Labels)
		case p.pushed[key]:
			return errkind.New(errkind.Invalid, "the push contains a series twice: %.500s", s.Labels)
		case s.Labels.Has(haCluster) && s.Labels.Has(haReplica):
			// Deduplication would remove a label and drop the pushes of one replica, but return 202.
			return errkind.New(errkind.Invalid, "a pushed series has both labels of an HA pair: %.500s", s.Labels)
		}

		p.pushed[key], p.replaced[name] = true, true
		if name != s.Family || s.H != nil || s.FH != nil {
			// A histogram or summary replaces all series of its family, even those that it no longer has.
			for _, suffix := range []string{"", "_count", "_sum"} {
				p.replaced[s.Family+suffix] = true
			}
			p.replacedBuckets[s.Family+"_bucket"] = true
		}
		if err := p.memory.Charge(seriesBytes + 2*int64(len(key))); err != nil {
			return err
		}
		if err := p.recordWritten(in, s.Labels, key); err != nil {
			return err
		}
		return r.AddSample(&s.Sample)
	}

	seen := distributions{}
	err := exposition.Parse(in.Body, contentType, r, func(s *exposition.Sample) error {
		s.Labels = addLabels(s.Labels)
		return cmp.Or(add(s), seen.observe(s, r))
	})
	if err != nil {
		return err
	}
	return seen.complete(func(s *exposition.Sample) error {
		if p.pushed[string(s.Labels.Bytes(nil))] { // The body has the series outside of its family.
			return nil
		}
		return add(s)
	})
}

// recordWritten records the labels that a pushed series gets from relabeling. key is its key in p.pushed.
//
// A POST does not replace the metric of a new name, because rules can give several pushed metrics the same name.
func (p *push) recordWritten(in distributor.Input, pushed labels.Labels, key string) error {
	lset, stored, err := in.Stored(pushed)
	if err != nil || !stored {
		return err
	}
	if !labels.Equal(lset, pushed) {
		key = string(lset.Bytes(nil))
		if err := p.memory.Charge(2 * int64(len(key))); err != nil {
			return err
		}
	}
	if p.written[key] || lset.Get(labels.MetricName) == pushTimeMetric {
		return errkind.New(errkind.Invalid, "metric_relabel_configs merges several series into %.500s", lset)
	}
	p.written[key] = true
	return nil
}

// staleMarkers returns the markers that end the series that the push removes from the group.
//
// A series that has ended recently gets another marker. Its first marker may come from a failed
// request and be on only one replica.
func (p *push) staleMarkers() (markers []sample) {
	for _, s := range p.stored {
		name := nameOf(s)
		rewritten := p.written[string(s.Labels.Bytes(nil))] || name == pushTimeMetric && p.method != http.MethodDelete
		replaced := p.replaced[name] || p.replacedBuckets[name] && s.Labels.Has(labels.BucketLabel)
		if !rewritten && (p.method != http.MethodPost || replaced) {
			markers = append(markers, staleMarker(s))
		}
	}
	return markers
}
