package isolation

import (
	"context"
	"errors"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/hostileinput"
	"github.com/duramendb/duramen/test/testseed"
)

const (
	queryPath = "/prometheus/api/v1/query"
	formType  = "application/x-www-form-urlencoded"
)

// attack is one activity of the hostile tenant.
type attack struct {
	name string
	// round attacks a node once, and returns the status of each request.
	round func(ctx context.Context, n *cluster.Node) []int
	// reached lists the statuses that prove that a request has passed the admission of the server.
	reached []int
	pause   time.Duration

	statuses map[int]int
}

// run attacks the nodes in turn until ctx ends.
func (a *attack) run(ctx context.Context, nodes []*cluster.Node) {
	a.statuses = map[int]int{}
	for i := 0; ctx.Err() == nil; i++ {
		for _, status := range a.round(ctx, nodes[i%len(nodes)]) {
			a.statuses[status]++
		}
		pause(ctx, max(a.pause, 200*time.Millisecond))
	}
}

func (a *attack) report(t *testing.T) {
	t.Helper()
	t.Logf("%-30s requests by status: %v", a.name, a.statuses)
	if !slices.ContainsFunc(a.reached, func(status int) bool { return a.statuses[status] > 0 }) {
		t.Errorf("%s never reached its target", a.name)
	}
	if a.statuses[http.StatusInternalServerError] > 0 {
		t.Errorf("%s caused internal errors", a.name)
	}
}

func pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// processed lists the statuses with which a handler accepts or rejects the content of a request.
var processed = []int{200, 201, 202, 204, 400, 422}

// abandon sends a request, and disconnects if the response takes long.
func (c caller) abandon(ctx context.Context, t *testing.T, r request) int {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	res := c.send(ctx, r)
	if res.status == http.StatusInternalServerError {
		t.Logf("%.100s: %s", r.Target(), res)
	}
	return res.status
}

// stall sends a request, reads only the status, and then holds the connection open. If the
// request expects "100 Continue", its body is never sent.
func (c caller) stall(ctx context.Context, r request, hold time.Duration) (status int) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	req, err := c.newRequest(ctx, r)
	if err != nil {
		return 0
	}
	dialer := net.Dialer{Control: func(_, _ string, raw syscall.RawConn) (err error) {
		controlErr := raw.Control(func(fd uintptr) {
			err = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, 4096)
		})
		return errors.Join(controlErr, err)
	}}
	conn, err := dialer.DialContext(ctx, "tcp", req.Host)
	if err != nil {
		return 0
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })

	var wire strings.Builder
	_ = req.Write(&wire) // After this or a later error, the status is 0.
	text := wire.String()
	if r.Header.Get("Expect") != "" {
		text = strings.TrimSuffix(text, string(r.Body))
	}
	_, _ = io.WriteString(conn, text)
	line := make([]byte, len("HTTP/1.1 200"))
	_, _ = io.ReadFull(conn, line)
	status, _ = strconv.Atoi(string(line[len("HTTP/1.1 "):]))
	if status != 0 && status <= http.StatusOK {
		pause(ctx, hold)
	}
	return status
}

func concurrently(n int, send func(i int) int) []int {
	statuses := make([]int, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { statuses[i] = send(i) })
	}
	wg.Wait()
	return statuses
}

// generator returns a function that generates a request of a named input.
func generator(t *testing.T, routeName, inputName string, size int) func() request {
	t.Helper()
	for _, route := range hostileinput.Routes() {
		for _, input := range route.Inputs {
			if route.Name == routeName && input.Name == inputName {
				return func() request { return route.Request(route.Patterns[0], input, size) }
			}
		}
	}
	require.FailNow(t, "no such input", "%s/%s", routeName, inputName)
	return nil
}

// knownAttacks returns the attacks that have crashed or stalled earlier versions.
func knownAttacks(t *testing.T, tenant string) []*attack {
	t.Helper()
	sending := func(name, role string, parallel int, next func() request) *attack {
		return &attack{name: name, reached: processed, round: func(ctx context.Context, n *cluster.Node) []int {
			r := next()
			return concurrently(parallel, func(int) int { return as(n, tenant, role).abandon(ctx, t, r) })
		}}
	}
	// A rule group stays stored, and needs its own namespace.
	storing := func(name, input string, size int, reached ...int) *attack {
		r := generator(t, "store-rules", input, size)()
		r.Path += "-" + name
		a := sending(name, team, 1, func() request { return r })
		a.reached, a.pause = reached, 2*time.Second
		return a
	}
	// Stalled requests exhaust the tenant's own share. The pauses let its other attacks through.
	stalling := func(name string, parallel int, hold, rest time.Duration, r request) *attack {
		round := func(ctx context.Context, n *cluster.Node) []int {
			ctx, cancel := context.WithTimeout(ctx, hold+victimTimeout) // Includes the time in a queue.
			defer cancel()
			return concurrently(parallel, func(i int) int {
				role, r := team, r
				if r.Header.Get("Expect") != "" {
					if role = []string{team, restricted, writer}[i%3]; role == writer {
						r.Path = "/write"
					}
				}
				return as(n, tenant, role).stall(ctx, r, hold)
			})
		}
		return &attack{name: name, round: round, reached: []int{http.StatusContinue, http.StatusOK}, pause: rest}
	}

	unfinished := request{Method: http.MethodPost, Path: queryPath, Body: make([]byte, 100), Header: http.Header{
		"Expect": {"100-continue"}, "Content-Type": {formType},
	}}
	written, windows := 0, 0
	return []*attack{
		storing("template-method", "evaluated-method", 1, processed...),
		storing("alert-memory", "evaluated-annotations", 8, http.StatusAccepted),
		sending("rule-yaml", team, 4, generator(t, "store-rules", "yaml-equal-keys", 10_000)),
		sending("wide-series", writer, 1, generator(t, "influx", "lines-wide-series", 10)),
		sending("largest-series", writer, 1, generator(t, "influx", "lines-largest-series", 200)),
		sending("many-series", writer, 1, func() request {
			return hostileinput.Write("many"+strconv.FormatInt(time.Now().UnixMilli(), 10), 2000, 2000, time.Now())
		}),
		sending("ha-clusters", writer, 1, generator(t, "remote-write", "v1-ha-clusters", 1000)),
		sending("comments", writer, 1, generator(t, "import", "text-comments", 1<<20)),
		sending("regex-parse", restricted, 40, generator(t, "query", "query-regex-folding", 5000)),
		sending("regex-match", team, 4, generator(t, "query", "query-regex-match", 3000)),
		sending("shared-cores", team, 2, func() request { // Only the short query ends before it is abandoned.
			windows++
			return generator(t, "query", "query-windows-selector", []int{200_000, 16}[windows%2])()
		}),
		sending("format-query", restricted, 4, generator(t, "format-query", "query-nested-name", 200_000)),
		sending("hidden-labels", restricted, 1, func() request { return get(queryPath, "query", `{v=~"a.*",""=""}`) }),
		sending("stored-data", writer, 1, func() request { // Keeps the series within the lookback of queries.
			data := hostileinput.StoredData()
			written++
			return data[written%len(data)]
		}),
		stalling("stalled-reader", 2, *duration/4, 0, generator(t, "remote-read", "read-streamed-queries", 16)()),
		stalling("large-slots", 2, *duration/5, *duration/20, get(queryPath, "query", "vector(1)[8d:1s]")),
		stalling("unread-responses", 40, *duration/10, *duration/7, get("/prometheus/api/v1/metadata")),
		stalling("three-tokens", 1800, min(*duration/15, 15*time.Second), *duration/6, unfinished),
	}
}

// generatedAttacks returns one attack for each route that a tenant may use. An attack sends the inputs
// of its route in turn, in random sizes.
func generatedAttacks(t *testing.T, tenant string) (attacks []*attack) {
	generating := make(chan struct{}, 1) // Limits the CPU and the memory of the test itself.
	for i, route := range hostileinput.Routes() {
		if route.Privileged {
			continue
		}
		rng := rand.New(rand.NewPCG(testseed.Value(), uint64(i)))
		inputs := route.InputsAt(route.Patterns[0])
		rng.Shuffle(len(inputs), func(i, j int) { inputs[i], inputs[j] = inputs[j], inputs[i] })

		sent := 0
		a := &attack{name: "generated " + route.Name, reached: processed}
		if route.Method == http.MethodDelete {
			a.reached, a.pause = []int{http.StatusAccepted, http.StatusNotFound}, *duration/30
		}
		a.round = func(ctx context.Context, n *cluster.Node) []int {
			input := inputs[sent%len(inputs)]
			sent++
			size := int(math.Pow(float64(input.Max), math.Sqrt(rng.Float64()))) // Favors large sizes.
			generating <- struct{}{}
			r := route.Request(route.Patterns[rng.IntN(len(route.Patterns))], input, size)
			<-generating
			return []int{callerFor(n, tenant, route).abandon(ctx, t, r)}
		}
		attacks = append(attacks, a)
	}
	return attacks
}
