package app

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/writestatus"
)

// notReady says why this process should get no traffic, nil when it should. It looks at the own state only, not at the
// bucket: an outage of what all share must not take every process out of a load balancer.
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

// notRunning returns an error while the process starts or stops.
func (a *App) notRunning() error {
	if a.draining.Load() {
		return errors.New("stopping")
	}
	for _, p := range a.parts {
		switch state := p.service.State(); {
		case p.name == "membership" && state == service.Starting:
			return errors.New("joining the cluster: " + a.notActive())
		case state != service.Running:
			return fmt.Errorf("%s is %s", p.name, state)
		}
	}
	if !a.started.Load() {
		return errors.New("starting") // all parts run, and tenants are let in at the next instant
	}
	return nil
}

func (a *App) serveReady(w http.ResponseWriter, r *http.Request) {
	if err := a.notReady(r.Context()); err != nil {
		http.Error(w, "not ready: "+err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	fmt.Fprintln(w, "ready")
}

// serveAlive answers as soon as the process listens: what Prometheus calls healthy.
func serveAlive(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	fmt.Fprintln(w, "alive")
}

// buildHealth runs the health checks in the background. The monitor is created after all parts are built.
func buildHealth(a *App) (*service.Service, error) {
	run := func(ctx context.Context) error { return a.monitor.Run(ctx) }
	return service.NewService("health", service.Phases{Running: run}), nil
}

// watchReadiness measures the distributor's uptime until ctx ends. A process that is not ready gets no
// requests from a load balancer, so failed writes alone would not reveal its outage.
func (a *App) watchReadiness(ctx context.Context) error {
	for {
		interval := time.Second
		if a.notReady(ctx) == nil {
			a.distributor.ObserveReady()
			interval = writestatus.ObserveInterval
		}
		if err := service.Wait(ctx, interval); err != nil {
			return err
		}
	}
}
