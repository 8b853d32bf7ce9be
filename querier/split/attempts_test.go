package split

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/querier/eval/leaf"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/ring"
)

type unlimitedHost struct{ Host }

func (unlimitedHost) CheckPending(int64) error { return nil }

func startQuerier(t *testing.T, evaluate Evaluator) ring.Member {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer(grpcpool.ServerOptions(insecure.NewCredentials())...)
	Register(server, evaluate, slog.New(slog.DiscardHandler))
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	return ring.Member{ID: listener.Addr().String(), Address: listener.Addr().String()}
}

func newDispatch(t *testing.T, local Evaluator) *dispatch {
	log := slog.New(slog.DiscardHandler)
	conns, err := grpcpool.New(grpcpool.Config{SilenceTimeout: time.Minute}, nil, log, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, conns.Close()) })
	s := New(1, NewPeers("self", nil, conns), local, time.Now, log, nil)
	s.stragglerInterval = time.Millisecond
	return &dispatch{Query: &Query{Splitter: s, Host: unlimitedHost{}}, receiving: make(chan struct{}, 1)}
}

func TestAttemptsOfAPiece(t *testing.T) {
	responds := func(series int) Evaluator {
		return func(_ context.Context, _ *Request, deliver func(*Response) error) error {
			return deliver(&Response{Read: leaf.Size{Series: series}})
		}
	}
	fails := func(kind errkind.Kind) Evaluator {
		return func(context.Context, *Request, func(*Response) error) error { return errkind.New(kind, "failure") }
	}
	hangs := func(ctx context.Context, _ *Request, _ func(*Response) error) error {
		<-ctx.Done()
		return ctx.Err()
	}
	empty := func(context.Context, *Request, func(*Response) error) error { return nil }
	unavailable := fails(errkind.Unavailable)

	for name, c := range map[string]struct {
		first, second, local Evaluator
		finished             int // other pieces
		want                 int // 0 for an error
	}{
		"first querier":           {responds(1), responds(2), responds(3), 0, 1},
		"second querier":          {unavailable, responds(2), responds(3), 0, 2},
		"missing response":        {empty, empty, responds(3), 0, 3},
		"all fail":                {unavailable, unavailable, unavailable, 0, 0},
		"corrupt block":           {fails(errkind.Corrupt), responds(2), responds(3), 0, 0},
		"straggler":               {hangs, responds(2), responds(3), 1, 2},
		"straggler and a failure": {hangs, unavailable, responds(3), 1, 3},
	} {
		t.Run(name, func(t *testing.T) {
			d := newDispatch(t, c.local)
			d.progress.finished = c.finished

			queriers := []ring.Member{startQuerier(t, c.first), startQuerier(t, c.second)}
			response, err := d.evaluate(t.Context(), &Request{Tenants: []string{"a"}}, queriers)
			if c.want == 0 {
				require.EqualError(t, err, "failure")
				return
			}
			require.NoError(t, err)
			require.Equal(t, c.want, response.Read.Series)
		})
	}
}

func TestQueriersShareTheAttemptsOfAPiece(t *testing.T) {
	const last = tiered.MaxAttempts - 1
	for name, c := range map[string]struct {
		start, used int // restarts before the piece, and on each querier
		exhausted   bool
		want        []int // the count that each querier receives
	}{
		"each querier is an attempt": {want: []int{0, 1, 2}},
		"restarts add up":            {start: 1, used: 3, want: []int{1, 5, 9}},
		"limit of the query":         {start: last - 1, want: []int{last - 1, last}},
		"exhausted piece":            {used: 4, exhausted: true, want: []int{0}},
	} {
		t.Run(name, func(t *testing.T) {
			received := make(chan int, 3)
			fails := func(_ context.Context, r *Request, deliver func(*Response) error) error {
				received <- r.Restarts.Total
				fault := &Failure{Kind: errkind.Unavailable.String(), Exhausted: c.exhausted}
				return deliver(&Response{
					Restarts:  tiered.Restarts{Total: r.Restarts.Total + c.used},
					Rejection: &Rejection{Failure: fault, Text: "interrupted"},
				})
			}

			queriers := []ring.Member{startQuerier(t, fails), startQuerier(t, fails)}
			request := &Request{Tenants: []string{"a"}, Restarts: tiered.Restarts{Total: c.start}}
			_, err := newDispatch(t, fails).evaluate(t.Context(), request, queriers)
			require.ErrorContains(t, err, "interrupted")
			require.Equal(t, errkind.Unavailable, errkind.Of(err))
			require.Len(t, received, len(c.want))
			for _, want := range c.want {
				require.Equal(t, want, <-received)
			}
		})
	}
}

func TestHintsExpire(t *testing.T) {
	now := time.Now()
	h := hints{now: func() time.Time { return now }}
	h.put(1, strategy{large: true})
	require.True(t, h.get(1).large)
	require.False(t, h.get(1+hintSlots).large)
	now = now.Add(hintLifetime)
	require.False(t, h.get(1).large)
}
