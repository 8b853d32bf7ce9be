package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/internal/service"
)

// notReady returns the reason why this process must not receive traffic, or nil if it is ready. It
// considers only local state. An outage of a shared dependency, such as the bucket, must not remove
// every instance from the load balancer.
func (a *App) notReady(ctx context.Context) error {
	if err := a.notRunning(); err != nil {
		return err
	}
	if a.ingester != nil {
		if c := a.monitor.CheckOne(ctx, admin.CheckIngester); !c.Healthy() {
			return errors.New("ingester: " + c.Error)
		}
	}
	if a.ring != nil {
		if reason := a.notActive(); reason != "" {
			return errors.New("ring: " + reason)
		}
	}
	return nil
}

// notRunning returns an error while the process is starting or stopping.
func (a *App) notRunning() error {
	if a.draining.Load() {
		return errors.New("stopping")
	}
	for _, c := range a.components {
		switch state := c.service.State(); {
		case strings.HasSuffix(c.name, "membership") && state == service.Starting:
			return errors.New("joining the cluster: " + a.notActive())
		case c.name == componentFormat && state == service.Starting && a.ring != nil:
			return cmp.Or(a.ring.CheckProtocols(), errors.New("starting"))
		case state != service.Running:
			return fmt.Errorf("%s is %s", c.name, state)
		}
	}
	if !a.started.Load() {
		return errors.New("starting") // All components are running, and start is about to set the flag.
	}
	return nil
}

// serveReady serves the readiness probe. With the parameter for=eviction, it also fails while other
// ingesters must not be evicted because of this one.
func (a *App) serveReady(w http.ResponseWriter, r *http.Request) {
	err := a.notReady(r.Context())
	if err == nil && r.URL.Query().Get("for") == "eviction" {
		err = a.admin.CheckEviction(r.Context())
	}
	if err != nil {
		http.Error(w, "not ready: "+err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	fmt.Fprintln(w, "ready")
}

// serveAlive serves /-/healthy, the liveness probe. As in Prometheus, it returns 200 as soon as the
// process listens.
func serveAlive(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	fmt.Fprintln(w, "alive")
}

// buildHealth builds the service that runs the health checks in the background. The health.Monitor
// that the service uses is created later, once all components have been built.
func (a *App) buildHealth() (*service.Service, error) {
	run := func(ctx context.Context) error { return a.monitor.Run(ctx) }
	return service.NewService("health", service.Phases{Running: run}), nil
}
