package web

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/deploy/demo/shop"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

var screenshotDir = flag.String("web.pictures", "", "Directory in which to save a screenshot of each page.")

// All tests share one browser and one server. Tests that write data use their own tenants.
var (
	browser       context.Context
	server        *process.Process
	duramenBinary string
)

// suite wraps testing.M to run the browser and the server for the duration of the tests.
type suite struct{ m *testing.M }

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests()
	goleak.VerifyTestMain(suite{m})
}

// Run starts the browser and the server, runs the tests, and returns the exit code.
func (w suite) Run() int {
	code, err := w.run()
	if err != nil {
		fmt.Println("web:", err)
		return 1
	}
	return code
}

func (w suite) run() (code int, err error) {
	ctx, stopBrowser, err := startBrowser()
	if errors.Is(err, exec.ErrNotFound) && os.Getenv("CI") == "" {
		fmt.Println("web: skipped because chromium is not installed")
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	defer stopBrowser()
	browser = ctx
	if duramenBinary, err = process.Build(context.Background(), false); err != nil {
		return 0, err
	}
	dir, err := os.MkdirTemp("", "duramen-web-*")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)
	spec, err := process.Duramen(duramenBinary, dir)
	if err != nil {
		return 0, err
	}
	if err := seed(spec); err != nil {
		return 0, err
	}
	defer server.Kill()
	code = w.m.Run()
	if faults := server.Faults(); len(faults) > 0 {
		err = fmt.Errorf("server logged errors:\n%s", strings.Join(faults, "\n"))
	}
	return code, err
}

// scenario defines the demo data of the tenants in package shop.
var scenario = shop.Scenario{Begin: time.Now().Add(-2 * time.Hour), IncidentStart: time.Now().Add(-30 * time.Minute)}

// archive is a tenant with two blocks, on different days in March 2026.
const archive = "archive"

// largeTenant is a tenant with 5,000 metrics.
const largeTenant = "many"

// seed starts the server and writes the test data. It restarts the server when the incident begins,
// because a new server measures series growth from its start.
func seed(spec process.Spec) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*waitTimeout)
	defer cancel()
	if server, _, err = process.StartReady(ctx, spec); err != nil {
		return err
	}
	err = errors.Join(pushScenario(ctx, scenario.Begin, scenario.IncidentStart), pushArchiveBlocks(ctx),
		pushLargeTenant(ctx), server.Terminate(waitTimeout))
	if err != nil {
		return err
	}
	if server, _, err = process.StartReady(ctx, spec); err != nil {
		return err
	}
	return pushScenario(ctx, scenario.IncidentStart, time.Now())
}

func pushScenario(ctx context.Context, from, to time.Time) error {
	for _, tenant := range []string{shop.Shop, shop.Games} {
		requests, err := scenario.Requests(tenant, from, to, 15*time.Second)
		if err != nil {
			return err
		}
		if err := send(ctx, client.Duramen(server.URL, tenant), requests...); err != nil {
			return err
		}
	}
	return nil
}

func pushLargeTenant(ctx context.Context) error {
	var r prompb.WriteRequest
	for i := range 5000 {
		r.Timeseries = append(r.Timeseries, prompb.TimeSeries{
			Labels:  []prompb.Label{{Name: "__name__", Value: fmt.Sprintf("shop_%04d_seconds_total", i)}},
			Samples: []prompb.Sample{{Timestamp: time.Now().UnixMilli(), Value: 1}},
		})
	}
	raw, err := r.Marshal()
	if err != nil {
		return err
	}
	return send(ctx, client.Duramen(server.URL, largeTenant), raw)
}

func pushArchiveBlocks(ctx context.Context) error {
	c := client.Duramen(server.URL, archive)
	for _, at := range []time.Time{
		time.Date(2026, 3, 12, 10, 30, 0, 0, time.UTC), time.Date(2026, 3, 20, 16, 30, 0, 0, time.UTC),
	} {
		raw, err := (&prompb.WriteRequest{Timeseries: []prompb.TimeSeries{{
			Labels:  []prompb.Label{{Name: "__name__", Value: "up"}},
			Samples: []prompb.Sample{{Timestamp: at.UnixMilli(), Value: 1}},
		}}}).Marshal()
		if err := errors.Join(err, send(ctx, c, raw)); err != nil {
			return err
		}
	}
	resp, err := c.Post(ctx, "/ingester/flush?wait=true&tenant="+archive)
	if err == nil && !resp.OK() {
		err = errors.New(resp.Body)
	}
	c.CloseIdle()
	return err
}

// send pushes remote-write requests and returns an error if any request fails.
func send(ctx context.Context, c *client.Client, requests ...[]byte) error {
	defer c.CloseIdle()
	for _, raw := range requests {
		resp, err := c.Push(ctx, client.V1, raw)
		if err == nil && !resp.OK() {
			err = fmt.Errorf("push returned status %d: %s", resp.Status, resp.Body)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// screenshot saves a screenshot of the tab if -web.pictures is set.
func (p *tab) screenshot(name string) {
	p.t.Helper()
	if *screenshotDir == "" {
		return
	}
	png, err := chromedp.Run(p.ctx, chromedp.CaptureScreenshot())
	require.NoError(p.t, err)
	require.NoError(p.t, os.MkdirAll(*screenshotDir, 0o755))
	require.NoError(p.t, os.WriteFile(filepath.Join(*screenshotDir, name+".png"), png, 0o644))
}
