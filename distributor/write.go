package distributor

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/distributor/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/tracing"
)

// Counts are samples and exemplars.
type Counts struct{ Floats, Histograms, Exemplars int }

// Samples is the number of floats and histograms.
func (c Counts) Samples() int { return c.Floats + c.Histograms }

// Verdict says what became of a request.
type Verdict struct {
	// Sent is what was in the request, and Stored what is known to be stored, also when there is an error.
	Sent, Stored Counts
	// Refused has the samples that can never be stored, by reason.
	Refused []Refusal
	// DroppedExemplars means that the ingesters did not store some valid exemplars. It is set only if the
	// request has exemplars without samples and exemplar storage is enabled.
	DroppedExemplars bool
}

// Refusal counts the samples that are refused for one reason.
type Refusal struct {
	Reason  ingesterapi.Reason
	Samples int
	// Example names one of the series, and what is wrong with it.
	Example string
	// Series is its place in the request.
	Series int
}

// Superseded reports whether the samples were rejected because their series has another sample at the
// same time or later.
func (f Refusal) Superseded() bool {
	return f.Reason == ingesterapi.ReasonDuplicate || f.Reason == ingesterapi.ReasonOutOfOrder
}

// Explain says how many samples are refused, with one example for each reason, and what became of the rest; empty when none is.
func (v *Verdict) Explain() string {
	refused := refusals(v.Refused).samples()
	if refused == 0 {
		return ""
	}
	var b strings.Builder
	if refused == v.Sent.Samples() {
		fmt.Fprintf(&b, "all %d samples are refused for good\n", refused)
	} else {
		fmt.Fprintf(&b, "%d of %d samples are refused for good, the rest is stored\n", refused, v.Sent.Samples())
	}
	for _, f := range v.Refused {
		fmt.Fprintf(&b, "%s: %d samples, for example %s\n", f.Reason, f.Samples, f.Example)
	}
	return b.String()
}

// Write stores a request for a tenant, whose ID must be valid. It is the way in for everything but remote write: all limits hold,
// and metrics count the request under the name of its format.
//
// fill puts series, samples, exemplars and metadata into an empty request, as remotewrite.Request.EndSeries says. It
// pays for what it allocates by Charge, the body of a request included. The request is
// valid until fill returns, and so are views of it.
//
// An error means that the request, or what the verdict does not count as stored or refused, is not known to be stored; it has a
// kind (errkind), which says whether sending it again may help, and when. An error of fill is returned as it is.
func (d *Distributor) Write(
	ctx context.Context, tenantID, format string, fill func(*remotewrite.Request) error,
) (v Verdict, err error) {
	return d.writeAs(ctx, tenantID, format, false, fill)
}

// WriteRuleResults is Write for the results of a rule. They are stored in order only (see
// ingesterapi.Batch.InOrderOnly), so writing a result again changes nothing.
//
// A tenant's results have a rate of their own, as large as that for all else: who sends too much does not lose alerts.
func (d *Distributor) WriteRuleResults(ctx context.Context, tenantID string, fill func(*remotewrite.Request) error) (Verdict, error) {
	return d.writeAs(ctx, tenantID, "rules", true, fill)
}

func (d *Distributor) writeAs(
	ctx context.Context, tenantID, format string, ofRules bool, fill func(*remotewrite.Request) error,
) (v Verdict, err error) {
	r := d.newRequest(format1)
	defer r.done()
	r.ofRules = ofRules
	r.begin(tenantID, d.now())
	v, err = r.write(ctx, func() error {
		r.Request.Reset(r.body[:0], 0, r)
		err := fill(&r.Request)
		r.body = r.Buf
		return err
	})
	r.count(format, &v, err)
	return v, err
}

// count counts a request by its format and how it ended, and what of it is refused.
func (r *request) count(format string, v *Verdict, err error) {
	result := "ok"
	switch {
	case err != nil:
		result = errkind.Of(err).String()
		if r.tenant != nil && errkind.Of(err) == errkind.Limited && !r.ofRules {
			r.d.recordRateLimited(r.tenant, v.Sent.Samples())
		}
	case len(v.Refused) > 0:
		result = "refused"
		refused := v.Refused
		if r.ofRules { // Repeated evaluations are no loss. Only the ruler can recognize them, and counts the others.
			refused = slices.DeleteFunc(slices.Clone(refused), Refusal.Superseded)
		}
		r.d.recordDiscarded(r.tenant, refused)
	}
	r.d.metrics.requests.WithLabelValues(format, result).Inc()
}

// write decodes a request and takes it the whole way, whatever it came by.
//
// Hot: with a full cache it allocates nothing and touches no label.
func (r *request) write(ctx context.Context, decode func() error) (Verdict, error) {
	ctx, span := tracing.Start(ctx, "distributor.push")
	now := r.d.now()
	err := decode()
	if err == nil {
		write := r.d.writes.Begin()
		err = r.push(ctx, now)
		write.End(r.tenant.id, err)
	}
	r.d.metrics.seconds.Observe(r.d.now().Sub(now).Seconds())
	r.endSpan(span, err)

	v := Verdict{Sent: r.sent, Stored: r.stored, Refused: slices.Clone(r.refused)}
	if err == nil && r.bareExemplars && r.d.limits.MaxExemplars(r.tenant.id) > 0 {
		v.DroppedExemplars = r.stored.Exemplars+r.unconfirmedExemplars < len(r.Batch.Exemplars)
	}
	return v, err
}

// push takes a decoded request through limits, cache and checks to the ingester. Afterwards stored and refused say what became
// of the samples, also when an error says that some of them are in neither.
func (r *request) push(ctx context.Context, now time.Time) error {
	r.sent = Counts{len(r.Batch.Floats), len(r.Batch.Histograms), len(r.Exemplars)}
	r.tenant.received.Add(float64(r.sent.Samples()))
	if r.sent.Floats > 0 {
		r.lastTimestamp = r.Batch.Floats[r.sent.Floats-1].T
	}
	if err := r.takeRate(now, r.sent.Samples()); err != nil {
		return err
	}
	err := r.process(ctx, now)
	if err == nil {
		err = r.checkFuture(now)
	}
	if err != nil && errkind.Of(err).Retry() {
		r.rate().giveBack(r.sent.Samples())
	}
	return err
}
