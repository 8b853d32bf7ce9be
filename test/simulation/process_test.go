package simulation

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/duramendb/duramen/test/simnet"
)

// process is one run of a member. It is safe for concurrent use.
type process struct {
	world     *world
	name, ip  string
	network   *simnet.Interface
	volume    *volume
	terminate context.CancelFunc
	exited    chan struct{}
	err       error // valid after exited is closed
	isolated  atomic.Bool

	mu  sync.Mutex
	log strings.Builder
}

// isolate stands for SIGKILL, because goroutines cannot be killed. The process loses the network and the
// bucket, and then shuts down. Its directory must not be used again.
func (p *process) isolate() {
	p.isolated.Store(true)
	p.network.Detach()
	p.terminate()
}

// Write receives the log of the process.
func (p *process) Write(line []byte) (int, error) {
	if *printLogs && !p.isolated.Load() {
		fmt.Printf("%s %s", p.name, line)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.log.Write(line)
}

func (p *process) logged() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.log.String()
}

// call sends a request for the tenant. The headers are pairs of a name and a value.
func (p *process) call(method, path string, body []byte, headers ...string) ([]byte, error) {
	r, err := http.NewRequestWithContext(context.Background(), method, "http://"+p.ip+":"+httpPort+path,
		bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	r.Header.Set("X-Scope-OrgID", tenantID)
	if p.world.token != "" {
		r.Header.Set("Authorization", "Bearer "+p.world.token)
	}
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	if body, err = p.world.request(r); err != nil {
		err = fmt.Errorf("%s: %w", p.name, err)
	}
	return body, err
}

func (p *process) get(path string) ([]byte, error) { return p.call(http.MethodGet, path, nil) }

func (p *process) post(path string) error {
	_, err := p.call(http.MethodPost, path, nil)
	return err
}

func (p *process) checkReady() error {
	_, err := p.get("/ready")
	return err
}
