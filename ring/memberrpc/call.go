package memberrpc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/ring"
)

const (
	// callAllTimeout is how long CallAll waits for the slowest member. A call to an address whose
	// connection has already failed returns immediately.
	callAllTimeout = 5 * time.Second
	// newMemberGrace is how long after its first start a JOINING member is reported as starting
	// instead of being called. A member that is still JOINING after that is probably stuck, so it
	// is called in order to obtain its health checks.
	newMemberGrace = time.Minute
)

// Response is the result of a call to one member.
type Response[T any] struct {
	Member string // instance ID, or "" on a single node
	Value  T
}

// Unreachable describes a member that returned no response. HTTP APIs include it in partial results.
type Unreachable struct {
	Member string `json:"member"`
	Zone   string `json:"zone,omitempty"`
	Reason string `json:"reason"`
}

// Unsupported reports whether the member responded, but has no handler for the method.
func (u Unreachable) Unsupported() bool { return strings.HasPrefix(u.Reason, unsupportedPrefix) }

// CallAll calls the method concurrently on the ring members that have one of the given roles (see
// ring.Ring.Recipients), including this instance. Without a ring, it calls only this instance. It waits
// up to 5 seconds, and returns the responses and the members that failed, both sorted by instance ID.
func (m Method[In, Out]) CallAll(
	ctx context.Context, n *Node, request In, roles ...ring.Role,
) (responses []Response[Out], missing []Unreachable) {
	ctx, cancel := context.WithTimeout(ctx, callAllTimeout)
	defer cancel()

	members := []ring.Member{{ID: n.self}}
	if r := n.Ring(); r != nil {
		members = r.Recipients(roles...)
	}
	values, errs := make([]Out, len(members)), make([]error, len(members))
	var calls sync.WaitGroup
	for i, to := range members {
		calls.Go(func() { values[i], errs[i] = m.Call(ctx, n, to, request) })
	}
	calls.Wait()

	for i, to := range members {
		if errs[i] != nil {
			missing = append(missing, Unreachable{Member: to.ID, Zone: to.Zone, Reason: errs[i].Error()})
		} else {
			responses = append(responses, Response[Out]{Member: to.ID, Value: values[i]})
		}
	}
	return responses, missing
}

// Call sends a request to one ring member and returns its response. It has no timeout other than that of ctx.
func (m Method[In, Out]) Call(ctx context.Context, n *Node, to ring.Member, request In) (value Out, _ error) {
	body, err := encode(request)
	if err != nil {
		return value, fmt.Errorf("encode the %s request: %w", m, err)
	}
	if to.ID == n.self {
		body, err = n.serve(ctx, string(m), body)
	} else {
		body, err = n.callRemote(ctx, to, string(m), body)
	}
	if err == nil {
		err = json.Unmarshal(body, &value)
	}
	return value, err
}

// callRemote sends a request to another process. The error gives the reason, but not the member ID.
func (n *Node) callRemote(ctx context.Context, m ring.Member, method string, body []byte) ([]byte, error) {
	// A new member does not listen yet. A failed call would put the shared connection into backoff, and
	// queries would then fail fast on a member that has become ready.
	isNew := m.Fresh || !m.Has(ring.RoleIngester)
	if m.State == ring.Joining && isNew && time.Since(time.UnixMilli(m.Registered)).Abs() < newMemberGrace {
		return nil, errors.New("the ring member is starting and does not accept requests yet")
	}

	request, err := encode(Request{Member: m.ID, Method: method, Body: body})
	if err != nil {
		return nil, err
	}
	response, err := n.conns.Exchange(ctx, m.Address, GRPCMethod, request)
	switch s, ok := status.FromError(err); {
	case err == nil:
		return response, nil
	case !ok:
		return nil, err
	case s.Code() == codes.DeadlineExceeded:
		return nil, errors.New("request timed out")
	default:
		return nil, errors.New(s.Message())
	}
}
