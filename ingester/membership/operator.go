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
	"strings"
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

func (m *Membership) serveOperator(w http.ResponseWriter, r *http.Request) {
	var result string
	var err error
	op, loss := Operation(r.FormValue("operation")), r.FormValue("data-loss")
	switch {
	case loss != "" && loss != "accept":
		err = errkind.New(errkind.Invalid, `invalid parameter data-loss: the only valid value is "accept"`)
	case m.node.Self().ID == "":
		err = errkind.New(errkind.Unavailable, "the ingester is starting")
	case op == Forget:
		result, err = m.forget(r.Context(), r.FormValue("instance"), loss != "")
	case op == ChangeFactor:
		result, err = m.changeFactor(r.Context(), r.FormValue("factor"))
	case op == ClearLostRange:
		result, err = m.clearLostRange(r.Context(), r.FormValue("before"), loss != "")
	default:
		err = errkind.New(errkind.Invalid, "unknown operation")
	}
	if err != nil {
		http.Error(w, err.Error(), errkind.Of(err).HTTPStatus())
		return
	}
	m.log.Warn("ring changed on operator request", "result", result, "loss_accepted", loss != "")
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	fmt.Fprintln(w, result)
}

// forget retires or abandons the disks of an instance that do not run.
func (m *Membership) forget(ctx context.Context, id string, acceptLoss bool) (string, error) {
	if id == "" {
		return "", errkind.New(errkind.Invalid, "missing parameter instance: set it to the ID of the member to forget")
	}

	forgotten := fmt.Sprintf("member %q is forgotten (removed from the ring)", id)
	if r := m.node.Ring(); r.Epoch() > 0 && r.Record().Holder(id) == nil && m.node.Forget(id) == nil {
		return forgotten, nil // A member without a disk does not need the bucket.
	}

	var found bool
	err := m.update(ctx, func(next *record.Record) error {
		r := m.node.Ring()
		found = false
		onlyRetired := sparesReplacement(next, id, r)
		for i := range next.Disks {
			d := &next.Disks[i]
			runs := r.Running(*d) || d.StorageID == m.disk.dir.StorageID()
			if d.Instance != id || runs || onlyRetired && d.Retired == 0 {
				continue
			}
			found = true
			switch risks := next.RemovalRisks(*d, r.Running); {
			case d.Abandoned != 0:
			case acceptLoss:
				next.Abandon(d, m.sampleHorizon())
			case len(risks) > 0:
				return errkind.New(errkind.Unprocessable, "member %q may hold samples that are not in the bucket: "+
					"%s. If its disk is gone for good, set data-loss=accept", id, strings.Join(risks, "; "))
			default:
				next.Retire(d)
			}
		}
		if !found {
			return recordstore.ErrUnchanged
		}
		return nil
	})
	if err != nil || found {
		return fmt.Sprintf("member %q is forgotten as soon as the other zones have uploaded their samples", id), err
	}
	return forgotten, m.node.Forget(id)
}

// sparesReplacement reports whether a request to forget an instance applies only to its retired disks. Their
// replacement may be down only for a restart, unless the instance already runs with a further disk.
func sparesReplacement(rec *record.Record, id string, r *ring.Ring) bool {
	hasFurtherDisk := slices.ContainsFunc(r.All(),
		func(m ring.Member) bool { return m.ID == id && rec.Find(m.StorageID) == nil && r.Alive(m, time.Now()) })
	return slices.ContainsFunc(rec.Disks, func(d record.Disk) bool {
		return d.Instance == id && d.Retired != 0 && !r.Running(d) && (d.Abandoned == 0 || !hasFurtherDisk)
	})
}

func (m *Membership) changeFactor(ctx context.Context, text string) (string, error) {
	factor, err := strconv.Atoi(text)
	if err != nil || factor < 1 || factor > record.MaxFactor {
		return "", errkind.New(errkind.Invalid, "parameter factor must be a number from 1 to %d", record.MaxFactor)
	}
	result := fmt.Sprintf("the replication factor is %d as soon as all ingesters have uploaded their samples", factor)
	return result, m.update(ctx, func(next *record.Record) error {
		if next.Factor == factor {
			return recordstore.ErrUnchanged
		}
		// A mistyped number must not reduce durability.
		if factor < next.Factor && factor != m.opts.Factor {
			return errkind.New(errkind.Unprocessable,
				"to lower the replication factor, first restart the ingesters with -ring.replication-factor=%d", factor)
		}
		return next.ChangeFactor(factor)
	})
}

// clearLostRange removes the part of the lost range that precedes a time, or the whole range.
func (m *Membership) clearLostRange(ctx context.Context, text string, acceptLoss bool) (string, error) {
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
	return "queries of that time no longer warn of lost samples", m.update(ctx, func(next *record.Record) error {
		switch {
		case next.Lost == record.Range{} || before <= next.Lost.Start:
			return recordstore.ErrUnchanged
		case before >= next.Lost.End:
			next.Lost = record.Range{}
		default:
			next.Lost.Start = before
		}
		return nil
	})
}
