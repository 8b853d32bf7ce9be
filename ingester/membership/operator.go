package membership

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/duramendb/duramen/ingester/membership/recordstore"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/ring/record"
)

// operatorMethod carries the request of an operator to an ingester, because only ingesters write the
// record. The parameter "operation" selects the change.
const operatorMethod memberrpc.HTTPMethod = "change-membership"

// maxParameterBytes allows for the longest instance ID.
const maxParameterBytes = 255

// Operation is a change of the record that an operator can request. See docs/reference/http-api.md.
type Operation string

// The operations. Each value is also the last element of an HTTP path.
const (
	Forget         Operation = "forget"
	ChangeFactor   Operation = "replication-factor"
	ClearLostRange Operation = "lost-range"
)

// OperatorHandler returns the HTTP handler of an operation. It works on any member.
func OperatorHandler(op Operation, node *gossip.Node, members *memberrpc.Node) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := r.ParseForm(); err != nil {
			http.Error(w, "the parameters are malformed", http.StatusBadRequest)
			return
		}
		params := url.Values{"operation": {string(op)}}
		for _, name := range []string{"instance", "data-loss", "factor", "before"} {
			value := r.FormValue(name)
			// An unset variable in a script must not select a default.
			if r.Form.Has(name) && (value == "" || len(value) > maxParameterBytes) {
				http.Error(w, "parameter "+name+" is empty or too long", http.StatusBadRequest)
				return
			}
			params.Set(name, value)
		}

		target := node.Self()
		if !target.Has(ring.RoleIngester) {
			snapshot := node.Ring()
			alive := slices.DeleteFunc(slices.Clone(snapshot.Ingesters()),
				func(m ring.Member) bool { return !snapshot.Alive(m, time.Now()) })
			if len(alive) == 0 {
				http.Error(w, "no ingester is alive; start one first", http.StatusServiceUnavailable)
				return
			}
			target = alive[rand.IntN(len(alive))]
		}

		ctx, cancel := context.WithTimeout(r.Context(), 2*bucketTimeout)
		defer cancel()
		response, err := operatorMethod.Call(ctx, members, target, params)
		if err != nil {
			http.Error(w, fmt.Sprintf("ingester %s: %s; retry, or send the request to an ingester", target.ID, err),
				http.StatusServiceUnavailable)
			return
		}
		response.CopyTo(w)
	})
}

// operator performs the operations on an ingester.
type operator struct {
	*process

	records *recordClient
}

func (o operator) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var result string
	var err error
	op, loss := Operation(r.FormValue("operation")), r.FormValue("data-loss")
	switch {
	case loss != "" && loss != "accept":
		err = errkind.New(errkind.Invalid, `invalid parameter data-loss: the only valid value is "accept"`)
	case o.node.Self().ID == "":
		err = errkind.New(errkind.Unavailable, "the ingester is starting")
	case op == Forget:
		result, err = o.forget(r.Context(), r.FormValue("instance"), loss != "")
	case op == ChangeFactor:
		result, err = o.changeFactor(r.Context(), r.FormValue("factor"))
	case op == ClearLostRange:
		result, err = o.clearLostRange(r.Context(), r.FormValue("before"), loss != "")
	default:
		err = errkind.New(errkind.Invalid, "unknown operation")
	}
	if err != nil {
		http.Error(w, err.Error(), errkind.Of(err).HTTPStatus())
		return
	}
	o.log.Warn("ring changed on operator request", "result", result, "loss_accepted", loss != "")
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	fmt.Fprintln(w, result)
}

// forget retires or abandons the disks of an instance that do not run.
func (o operator) forget(ctx context.Context, id string, acceptLoss bool) (string, error) {
	if id == "" {
		return "", errkind.New(errkind.Invalid, "missing parameter instance: set it to the ID of the member to forget")
	}

	forgotten := fmt.Sprintf("member %q is forgotten (removed from the ring)", id)
	if r := o.node.Ring(); r.Epoch() > 0 && r.Record().Holder(id) == nil && o.node.Forget(id) == nil {
		return forgotten, nil // A member without a disk does not need the bucket.
	}

	var found bool
	err := o.records.update(ctx, func(next *record.Record) (err error) {
		r := o.node.Ring()
		hasFurtherDisk := slices.ContainsFunc(r.All(), func(member ring.Member) bool {
			return member.ID == id && next.Find(member.StorageID) == nil && r.Alive(member, time.Now())
		})
		found, err = next.Forget(record.Removal{
			Instance: id, AcceptLoss: acceptLoss, End: o.records.sampleHorizon(), Writer: o.disk.dir.StorageID(),
			HasFurtherDisk: hasFurtherDisk,
		}, r.Running)
		if !found {
			return recordstore.ErrUnchanged
		}
		return err
	})
	if err != nil || found {
		return fmt.Sprintf("member %q is forgotten as soon as the other zones have uploaded their samples", id), err
	}
	return forgotten, o.node.Forget(id)
}

func (o operator) changeFactor(ctx context.Context, text string) (string, error) {
	factor, err := strconv.Atoi(text)
	if err != nil || factor < 1 || factor > record.MaxFactor {
		return "", errkind.New(errkind.Invalid, "parameter factor must be a number from 1 to %d", record.MaxFactor)
	}
	result := fmt.Sprintf("the replication factor is %d as soon as all ingesters have uploaded their samples", factor)
	return result, o.records.update(ctx, func(next *record.Record) error {
		if next.Factor == factor {
			return recordstore.ErrUnchanged
		}
		// A mistyped number must not reduce durability.
		if factor < next.Factor && factor != o.opts.Factor {
			return errkind.New(errkind.Unprocessable,
				"to lower the replication factor, first restart the ingesters with -ring.replication-factor=%d", factor)
		}
		return next.ChangeFactor(factor)
	})
}

// clearLostRange removes the part of the lost range that precedes a time, or the whole range.
func (o operator) clearLostRange(ctx context.Context, text string, acceptLoss bool) (string, error) {
	before := int64(math.MaxInt64)
	if text != "" {
		t, err := time.Parse(time.RFC3339, text)
		if err != nil {
			return "", errkind.New(errkind.Invalid, "parameter before must be a time such as 2026-01-02T15:04:05Z")
		}
		before = t.UnixMilli()
	}
	if !acceptLoss {
		return "", errkind.New(errkind.Invalid, "set data-loss=accept to confirm that queries omit the lost samples "+
			"without a warning")
	}
	const result = "queries of that time no longer warn of lost samples"
	return result, o.records.update(ctx, func(next *record.Record) error {
		if !next.ClearLostBefore(before) {
			return recordstore.ErrUnchanged
		}
		return nil
	})
}
