// Command demo runs Duramen with example data. It starts a node, loads one day of simulated metrics
// for two tenants, and starts a real Prometheus that scrapes both servers and writes to Duramen. It
// then prints URLs and commands to try, and runs until Ctrl-C. It adds a year of history in the
// background. The demo needs only the binaries that `make demo` builds, and removes its data on exit
// unless -dir is set.
package main

import (
	"context"
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/duramendb/duramen/deploy/demo/shop"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/repo"
)

const (
	duplicateSignalWindow = time.Second
	startTimeout          = 2 * time.Minute
	stopTimeout           = 30 * time.Second
	pollInterval          = 200 * time.Millisecond
	scrapeInterval        = 15 * time.Second
)

//go:embed prometheus.yml
var prometheusConfig string

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	// Restore the default signal handling, so that a second signal exits immediately. The kernel
	// then kills the servers. Wait a moment first, because one Ctrl-C can arrive twice: once for
	// the process and once for its group.
	context.AfterFunc(ctx, func() { time.AfterFunc(duplicateSignalWindow, stop) })
	if err := run(ctx, os.Args[1:], os.Stdout); err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "demo:", err)
		os.Exit(1)
	}
}

// demo holds the state of a running demo. The servers are in start order, and each server writes to
// the servers started before it.
type demo struct {
	binDir, dir string
	out         io.Writer
	servers     []*process.Process
	background  sync.WaitGroup
}

func run(ctx context.Context, args []string, out io.Writer) (err error) {
	root, err := repo.Root()
	if err != nil {
		return err
	}

	d := &demo{out: out}
	f := flag.NewFlagSet("demo", flag.ContinueOnError)
	f.StringVar(&d.binDir, "bin", root+"/bin", "Directory that contains the duramen and prometheus binaries.")
	duramen := f.String("duramen", "127.0.0.1:9009",
		"Listen address of Duramen, as host:port. If the flag is not set and the default port is in use, a free "+
			"port is chosen.")
	prometheus := f.String("prometheus", "127.0.0.1:9090",
		"Listen address of Prometheus, as host:port. If the flag is not set and the default port is in use, a free "+
			"port is chosen.")
	f.StringVar(&d.dir, "dir", "",
		"Data directory, which is kept on exit. If empty, a temporary directory is used and removed on exit.")
	if err := f.Parse(args); err != nil {
		return err
	}
	if f.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q", f.Arg(0))
	}

	explicit := map[string]bool{}
	f.Visit(func(f *flag.Flag) { explicit[f.Name] = true })
	if err := errors.Join(ensureFreeAddress(duramen, "Duramen", explicit["duramen"], out),
		ensureFreeAddress(prometheus, "Prometheus", explicit["prometheus"], out)); err != nil {
		return err
	}

	dirNote := "kept"
	if d.dir == "" {
		dirNote = "removed on exit"
		if d.dir, err = os.MkdirTemp("", "duramen-demo-*"); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, os.RemoveAll(d.dir)) }()
	}
	defer func() { err = errors.Join(err, d.stop()) }() // runs before the directory is removed

	ctx, cancelDemo := context.WithCancelCause(ctx)
	defer cancelDemo(nil)
	err = d.launch(ctx, cancelDemo, root, *duramen, *prometheus, dirNote)
	if err == nil {
		<-ctx.Done()
		err = context.Cause(ctx)
	}
	if errors.Is(context.Cause(ctx), context.Canceled) { // canceled by a signal
		return nil
	}
	return err
}

// ensureFreeAddress checks that *address is available for listening. If the address is in use and
// was set explicitly, it returns an error. If a default address is in use, it replaces *address
// with a free port.
func ensureFreeAddress(address *string, server string, explicit bool, out io.Writer) error {
	l, err := (&net.ListenConfig{}).Listen(context.Background(), "tcp", *address)
	switch {
	case err == nil:
		return l.Close()
	case explicit:
		return fmt.Errorf("%s cannot listen: %w", server, err)
	}

	port, err := process.FreePort()
	free := "127.0.0.1:" + strconv.Itoa(port)
	fmt.Fprintf(out, "%s is in use by another process, so %s uses %s.\n", *address, server, free)
	*address = free
	return err
}

// launch starts both servers and loads the example data. It waits until a query returns the samples
// that Prometheus scraped, and then prints usage instructions.
func (d *demo) launch(
	ctx context.Context, cancelDemo context.CancelCauseFunc, root, duramen, prometheus, dirNote string,
) error {
	running := ctx
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()

	fmt.Fprintln(d.out, "Starting Duramen and loading one day of example data for two tenants …")
	node, err := d.spec("duramen", duramen, "/ready", "-data-dir="+filepath.Join(d.dir, "duramen", "data"),
		"-server.http-listen-address="+duramen, "-server.grpc-listen-address=127.0.0.1:0",
		"-server.enable-admin-api=true") // The data is an example, and the web UI must list all tenants.
	if err != nil {
		return err
	}

	writer := newScenarioWriter(node.URL, time.Now())
	_, err = os.Stat(node.Dir)
	reused := err == nil
	if reused {
		writer.written = time.Now() // The directory is from an earlier run and already contains the history.
	} else if err := d.loadHistory(ctx, node, writer); err != nil {
		return err
	}

	if err := d.start(ctx, cancelDemo, node); err != nil {
		return err
	}
	if err := writer.write(ctx, time.Now(), scrapeInterval); err != nil {
		return err
	}
	webhook, err := d.startWebhook(running, cancelDemo)
	if err != nil {
		return err
	}
	if err := configureNotifications(ctx, node.URL, webhook, reused); err != nil {
		return fmt.Errorf("configure notifications: %w", err)
	}
	if err := writer.storeRules(ctx); err != nil {
		return fmt.Errorf("store rules: %w", err)
	}
	d.background.Go(func() { cancelDemo(writer.writeContinuously(running)) })
	fmt.Fprintf(d.out, `
  %[1]s/?tenant=%[2]s         metrics of a web shop with a latency problem and a year of history
  %[1]s/alerts?tenant=%[2]s   the shop's firing alerts, a silence and the notification history
  %[1]s/tenants              tenant usage: one tenant has doubled its active series

`, node.URL, shop.Shop)

	config := filepath.Join(d.dir, "prometheus.yml")
	text := strings.NewReplacer("DURAMEN_ADDRESS", duramen, "PROMETHEUS_ADDRESS", prometheus,
		"ALERTS_FILE", filepath.Join(root, "deploy", "prometheus", "alerts.yml")).Replace(prometheusConfig)
	if err := os.WriteFile(config, []byte(text), 0o644); err != nil {
		return err
	}
	fmt.Fprintln(d.out, "Starting Prometheus and waiting for its first samples …")
	scraper, err := d.spec("prometheus", prometheus, "/-/ready", "--config.file="+config,
		"--web.listen-address="+prometheus, "--storage.tsdb.path="+filepath.Join(d.dir, "prometheus", "data"),
		"--enable-feature=exemplar-storage", "--storage.remote.flush-deadline=5s")
	if err != nil {
		return err
	}
	if err := d.start(ctx, cancelDemo, scraper); err != nil {
		return err
	}

	if !reused {
		// The demo is idle until Prometheus has scraped its targets.
		d.background.Go(func() {
			if err := writer.backfillYear(running, filepath.Join(node.Dir, "data", "bucket")); err != nil {
				cancelDemo(fmt.Errorf("add a year of history: %w", err))
			}
		})
	}

	const query = "/prometheus/api/v1/query?query=up"
	c := client.Duramen("http://"+duramen, "")
	defer c.CloseIdle()
	var resp client.Response
	for strings.Count(resp.Body, `,"1"]`) < 2 { // until up is 1 for both targets
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for samples from both scrape targets: %w; last response: %s",
				context.Cause(ctx), resp.Body)
		case <-time.After(pollInterval):
			resp, _ = c.Get(ctx, query)
		}
	}

	fmt.Fprintf(d.out, `
Duramen     %[1]s
Prometheus  %[2]s, scrapes both servers and writes to Duramen
Data        %[3]s, %[4]s; contains the logs duramen/log and prometheus/log

Query with curl:

  curl -s '%[5]s'
  %[6]s

Or query with duramenctl, as a table or a plot:

  bin/duramenctl query -url=%[1]s 'up'
  bin/duramenctl query -url=%[1]s -start=-10m -format=plot 'sum(rate(duramen_ingester_ingested_samples_total[1m]))'

Grafana     add a data source of type Prometheus with this URL: %[1]s/prometheus
            then import the files in deploy/grafana/dashboards
Alerts      %[2]s/api/v1/rules lists the alerts from deploy/prometheus/alerts.yml

Press Ctrl-C to stop both servers.
`, c.BaseURL, "http://"+prometheus, d.dir, dirNote, c.BaseURL+query, strings.TrimSpace(resp.Body))
	return nil
}

// spec returns the process specification of a server. The server gets its own process group and
// does not receive the terminal's Ctrl-C, because Prometheus must be stopped before Duramen.
func (d *demo) spec(name, address, ready string, args ...string) (process.Spec, error) {
	spec := process.Spec{
		Name:     name,
		Binary:   filepath.Join(d.binDir, name),
		Dir:      filepath.Join(d.dir, name),
		URL:      "http://" + address,
		Ready:    ready,
		Args:     args,
		OwnGroup: true,
	}
	if _, err := os.Stat(spec.Binary); err != nil {
		return spec, fmt.Errorf("%w: run `make demo` to build it", err)
	}
	return spec, nil
}

// loadHistory starts Duramen, writes the samples from before the incident, and stops Duramen again.
// The web UI reports series growth since server startup, so the history must be loaded by an
// earlier process.
func (d *demo) loadHistory(ctx context.Context, spec process.Spec, writer *scenarioWriter) error {
	p, _, err := process.StartReady(ctx, spec)
	if err != nil {
		return err
	}
	return errors.Join(writer.writeHistory(ctx), p.Terminate(stopTimeout))
}

// start starts a server and waits until it is ready. If the server exits later, cancelDemo is
// called with an error.
func (d *demo) start(ctx context.Context, cancelDemo context.CancelCauseFunc, spec process.Spec) error {
	p, _, err := process.StartReady(ctx, spec)
	if err != nil {
		return err
	}
	d.servers = append(d.servers, p)
	go func() {
		<-p.Done()
		cancelDemo(fmt.Errorf("%s exited unexpectedly; last log output:\n%s", spec.Name, p.LogTail(2000)))
	}()
	return nil
}

// stop terminates the servers in reverse start order, so that the last samples from Prometheus
// still reach Duramen.
func (d *demo) stop() (err error) {
	d.background.Wait()
	for _, p := range slices.Backward(d.servers) {
		select {
		case <-p.Done():
		default:
			fmt.Fprintf(d.out, "Stopping %s …\n", p.Name)
			err = errors.Join(err, p.Terminate(stopTimeout))
		}
	}
	return err
}
