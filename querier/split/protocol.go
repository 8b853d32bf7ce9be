package split

import (
	"errors"
	"slices"
	"time"

	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/querier/eval/leaf"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// Statement holds everything that another querier needs to plan a query in the same way.
type Statement struct {
	Query string `json:"query"`
	// Start and End are in milliseconds since the Unix epoch. Step is 0 for an instant query.
	Start        int64         `json:"start"`
	End          int64         `json:"end"`
	Step         time.Duration `json:"step"`
	Lookback     time.Duration `json:"lookback"`
	SubqueryStep time.Duration `json:"subquery_step"`
	// Whole is nil unless Start and End cover only some steps of the query. It defines start() and end().
	Whole *Bounds `json:"whole,omitempty"`
	// BlocksBefore is the time before which chunks count toward max_fetched_chunk_bytes_per_query.
	BlocksBefore int64 `json:"blocks_before"`

	// Queue is the tenant or credential under which the query was admitted.
	Queue string `json:"queue"`
	// Rule is true for the query of a rule, and Recorded also for that of a recording rule.
	Rule     bool `json:"rule,omitempty"`
	Recorded bool `json:"recorded,omitempty"`
	// CarriesWarnings is true if the client of the query receives its warnings.
	CarriesWarnings bool `json:"carries_warnings,omitempty"`
	// Cacheable is true if the result may be stored in the result cache.
	Cacheable bool `json:"cacheable,omitempty"`
}

// Bounds are the start and end of a range query, in milliseconds since the Unix epoch.
type Bounds struct {
	Start int64 `json:"start"`
	End   int64 `json:"end"`
}

// Request describes one piece of a query. It is sent as JSON.
type Request struct {
	Statement

	// Tenants, Only and Payer are the tenant.Scope of the query.
	Tenants []string              `json:"tenants"`
	Only    []ingesterapi.Matcher `json:"only,omitempty"`
	Payer   string                `json:"payer,omitempty"`
	Pins    map[string]tiered.Pin `json:"pins"`
	// Leaf is a leaf.Leaf.ID.
	Leaf  string     `json:"leaf"`
	Piece leaf.Piece `json:"piece"`
	// Restarts is the count of the leaf, which the piece continues.
	Restarts tiered.Restarts `json:"restarts,omitzero"`
}

// Scope returns the series that the piece may read, or an errkind.Invalid error.
func (r *Request) Scope() (tenant.Scope, error) {
	only, err := ingesterapi.ParseMatchers(r.Only)
	if len(r.Tenants) == 0 || !slices.IsSorted(r.Tenants) {
		err = errors.New("a piece needs a sorted list of tenants")
	}
	scope := tenant.Scope{Tenants: r.Tenants, Only: only, Payer: r.Payer}
	for _, id := range scope.LimitedBy() {
		err = errors.Join(err, tenant.ValidateID(id))
	}
	if err != nil {
		return tenant.Scope{}, errkind.Wrap(errkind.Invalid, err)
	}
	return scope, nil
}

// Response is the result of one piece. It is sent with encoding/gob.
type Response struct {
	// Restarts is the count that the piece has reached.
	Restarts tiered.Restarts
	// If Rejection is not nil, the following fields are meaningless.
	Rejection *Rejection
	Partials  []leaf.Partial

	Read leaf.Size
	// Cacheable is true if the piece read exactly the sources that the pins describe.
	Cacheable bool
	Cost      readcost.Totals
	// Days describes, by tenant, how the piece read the bucket.
	Days map[string][]tiered.Days
}

func (r *Response) bytes() (n int64) {
	for i := range r.Partials {
		n += r.Partials[i].Bytes()
	}
	return n
}

// failure returns a faultError if r reports a Failure, and nil otherwise.
func (r *Response) failure() error {
	if r.Rejection == nil || r.Rejection.Failure == nil {
		return nil
	}
	f := r.Rejection.Failure
	err := &errkind.Error{Kind: errkind.Named(f.Kind), RetryAfter: f.RetryAfter, Err: errors.New(r.Rejection.Text)}
	return faultError{err, r.Restarts, f.Exhausted}
}

// Rejection describes why a piece has no result. Unless Failure is set, another querier would return the same
// Rejection.
type Rejection struct {
	// Failure is set if a fault caused the error. It is a part of Rejection, so that a querier that does not know
	// the field cannot take the response for an empty result.
	Failure *Failure
	// NeedsOrder stands for array.ErrNeedsOrder.
	NeedsOrder bool
	// Fallback is the reason of an array.FallbackError, or empty.
	Fallback string
	// Text is the message of the error.
	Text string
}

// Failure describes a fault that ended a piece. It is sent in a Response instead of as the error of the call,
// because the next querier must continue Response.Restarts.
type Failure struct {
	// Kind is the name of an errkind.Kind.
	Kind       string
	RetryAfter time.Duration
	// Exhausted is true if the piece has no attempt left.
	Exhausted bool
}

// RejectionOf returns the Rejection for the error of a piece. It returns nil if a fault caused the error.
func RejectionOf(err error) *Rejection {
	r := &Rejection{NeedsOrder: errors.Is(err, array.ErrNeedsOrder), Text: err.Error()}
	r.Fallback, _ = array.FallbackReason(err)
	if r.NeedsOrder || r.Fallback != "" || errkind.Of(err) == errkind.Unprocessable {
		return r
	}
	return nil
}

func (r *Rejection) err() error {
	switch err := errkind.New(errkind.Unprocessable, "%s", r.Text); {
	case r.NeedsOrder:
		return array.ErrNeedsOrder
	case r.Fallback != "":
		return array.FallbackError{Reason: r.Fallback, Cause: errors.New(r.Text)}
	case reader.IsTooManySeries(err):
		return err
	}
	return limitError(r.Text)
}

// limitError means that pieces have exceeded a limit that more shards would also exceed.
type limitError string

func (e limitError) Error() string { return string(e) }

// faultError is the Failure of one piece on one querier.
type faultError struct {
	error

	restarts  tiered.Restarts
	exhausted bool
}

func (e faultError) Unwrap() error { return e.error }

// pieceError is the final error of one piece.
type pieceError struct {
	error

	piece    leaf.Piece
	restarts tiered.Restarts
}

func (e pieceError) Unwrap() error { return e.error }
