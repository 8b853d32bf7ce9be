package distributor

import (
	"context"
	"fmt"
	"strings"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// Counts holds the numbers of float samples, histogram samples and exemplars.
type Counts struct{ Floats, Histograms, Exemplars int }

// Samples returns the total number of float and histogram samples.
func (c Counts) Samples() int { return c.Floats + c.Histograms }

func (c Counts) plus(o Counts) Counts {
	return Counts{c.Floats + o.Floats, c.Histograms + o.Histograms, c.Exemplars + o.Exemplars}
}

// WriteResult reports how many samples of a write request were stored and which were rejected.
type WriteResult struct {
	// Sent counts the contents of the request. Stored counts the part that is known to be stored,
	// even if the write returned an error.
	Sent, Stored Counts
	// Deduplicated counts the part that was dropped because it comes from the standby replica of an HA
	// pair. The client must treat it as written.
	Deduplicated Counts
	// Dropped counts the part that drop_series or metric_relabel_configs drops. The client must treat it as written.
	Dropped Counts
	// Rejected lists the permanently rejected samples, with one entry per reason.
	Rejected []Rejection
	// RejectedSeries holds the indexes of the series with rejected samples, in any order and possibly
	// repeated. It is set only with Upload.ListRejected.
	RejectedSeries []int32
	// Warnings holds the warnings of the converter and of the ingesters.
	Warnings []remotewrite.Warning
	// DroppedExemplars means that the ingesters did not store some valid exemplars. It is set only if the
	// request has exemplars without samples and exemplar storage is enabled.
	DroppedExemplars bool
	// BadReference describes an exemplar or metadata of remote write 2.0 that was skipped because of an invalid
	// symbol reference. It is empty if there is none.
	BadReference string
}

// Rejection counts the samples of a request that were permanently rejected for one reason.
type Rejection struct {
	Reason  ingesterapi.Reason
	Samples int
	// Example describes one affected series and why it was rejected.
	Example string
}

// Superseded reports whether the samples were rejected as duplicate or out of order, that is,
// because their series already has another sample with the same or a later timestamp.
func (f Rejection) Superseded() bool {
	return f.Reason == ingesterapi.ReasonDuplicate || f.Reason == ingesterapi.ReasonOutOfOrder
}

// Explain returns an error message with the number of rejected samples and one example for each
// reason. It returns an empty string if no sample was rejected.
func (v *WriteResult) Explain() string {
	rejected := rejections(v.Rejected).samples()
	if rejected == 0 {
		return ""
	}
	var b strings.Builder
	if rejected == v.Sent.Samples() {
		fmt.Fprintf(&b, "all %d samples were discarded\n", rejected)
	} else {
		fmt.Fprintf(&b, "%d of %d samples were discarded, the rest were stored\n", rejected, v.Sent.Samples())
	}
	for _, f := range v.Rejected {
		fmt.Fprintf(&b, "%s: %d samples, for example %s\n", f.Reason, f.Samples, f.Example)
	}
	return b.String()
}

// Write stores samples from a source other than remote write. The tenant ID must be valid, and all
// of the tenant's limits apply. The "format" argument is a label value for the request metrics.
//
// The "fill" callback receives an empty request, and must add the series, samples, exemplars and
// metadata to it (see remotewrite.Request.EndSeries). The callback must call Request.Charge for any
// memory that it allocates itself, including a request body. The request and slices of its buffer
// must not be used after the callback returns.
//
// After an error, some samples may have been stored, but only those counted in the result are
// certain. The error's category (see package errkind) indicates whether and when to retry. An error
// from the callback is returned unchanged.
func (d *Distributor) Write(
	ctx context.Context, tenantID, format string, fill func(*remotewrite.Request) error,
) (v WriteResult, err error) {
	return d.writeAs(ctx, tenantID, format, false, fill)
}

// WriteRuleResults is like Write, but for the results of a rule evaluation. A result is stored only
// if it is newer than all samples of its series (see ingesterapi.Batch.InOrderOnly), so writing it
// again has no effect.
//
// The tenant's ingestion rate limit applies separately to rule results and to other writes. A
// tenant whose other writes exceed the limit therefore does not lose its alerts.
func (d *Distributor) WriteRuleResults(
	ctx context.Context, tenantID string, fill func(*remotewrite.Request) error,
) (WriteResult, error) {
	return d.writeAs(ctx, tenantID, "rules", true, fill)
}

func (d *Distributor) writeAs(
	ctx context.Context, tenantID, format string, fromRules bool, fill func(*remotewrite.Request) error,
) (v WriteResult, err error) {
	r := d.newRequest(format1)
	defer r.release()
	r.fromRules = fromRules
	r.begin(tenantID, d.now())
	v, err = r.write(ctx, func() error {
		r.Request.Reset(r.body[:0], 0, r)
		err := fill(&r.Request)
		r.body = r.Buf
		return err
	})
	r.recordResult(format, &v, err)
	return v, err
}
