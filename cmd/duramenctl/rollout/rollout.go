// Package rollout implements "duramenctl rollout", which applies the changes to a Kubernetes
// installation that Kubernetes cannot apply safely by itself. The Helm chart runs "prepare" before it
// changes any object, and "restart" afterwards. Command returns both for the command table.
//
// The commands keep no state. They derive each step from the Kubernetes objects and from the health
// that the members report, so an interrupted command can be run again.
package rollout

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/settings/duration"
)

const (
	pollInterval = 2 * time.Second
	// settleTime is the time for which a cluster must be healthy before pods are restarted. It lets
	// gossip and the Services distribute the addresses of the pods that were restarted last.
	settleTime     = 10 * time.Second
	requestTimeout = 30 * time.Second
)

// rollout holds the flags and the clients of one command.
type rollout struct {
	proxyURL, namespace, release, keySecrets string
	timeout                                  time.Duration
	withoutTokens                            bool
	tokensSecret, defaultTenant              string
	chart, otherCharts, name                 string
	storageClass                             *string // nil if the class is not checked

	api     cli.Server
	members http.RoundTripper
	token   string // rollout token of the first cluster key
	out     io.Writer
}

// Command returns the "rollout" command group.
func Command() cli.Command {
	r := &rollout{members: &http.Transport{DisableKeepAlives: true}}
	return cli.Command{
		Name:    "rollout",
		Summary: "change an installation on Kubernetes without an outage",
		Long: `The Helm chart runs these commands itself. To run them by hand, start "kubectl proxy" and set
-kubernetes.url. An interrupted command can be run again.`,
		Example: "duramenctl rollout restart -kubernetes.url=http://127.0.0.1:8001",
		Commands: []cli.Command{{
			Name:    "prepare",
			Args:    "[flags] [STATEFULSET=REPLICAS[,SIZE]...]",
			Summary: "create or check the cluster key, remove ingesters and grow volumes",
			Long: `Run it before you apply changed manifests. The arguments are the wanted state. If there are any,
they must list every StatefulSet with ingesters.

If SIZE differs from the claim template, the command grows the claims and deletes the StatefulSet,
but not its pods. The manifest that you apply next must then set the number of replicas.`,
			Example: "duramenctl rollout prepare -kubernetes.url=http://127.0.0.1:8001",
			Flags: func(f *flag.FlagSet) {
				r.registerFlags(f)
				f.BoolVar(&r.withoutTokens, "expect-no-tokens", false,
					"Fail if the installation requires tokens. Set it if the new manifests do not.")
				f.StringVar(&r.tokensSecret, "tokens-secret", "",
					"Secret with generated tokens. A new installation creates it. Fail if an existing installation\n"+
						"uses other tokens, or none.")
				f.StringVar(&r.defaultTenant, "default-tenant", "",
					"Tenant of the requests with a generated token that select no tenant.")
				f.StringVar(&r.name, "expect-name", "",
					"Fail if the installation has another value of the label app.kubernetes.io/name.")
				f.StringVar(&r.otherCharts, "other-charts", "",
					"Comma-separated aliases that the release keeps. Required if -chart adds an alias to a release.")
				f.Func("expect-storage-class", "Fail if a claim template has another storage `class`.",
					func(class string) error {
						r.storageClass = &class
						return nil
					})
			},
			Run: r.prepare,
		}, {
			Name:    "restart",
			Args:    "[flags]",
			NoArgs:  true,
			Summary: "replace outdated pods, one zone at a time",
			Long: `Run it after you apply changed manifests. It restarts a zone only while the other zones can
serve all writes and queries. It returns when all pods are up to date and serve requests.`,
			Example: "duramenctl rollout restart -kubernetes.url=http://127.0.0.1:8001",
			Flags:   r.registerFlags,
			Run:     r.restart,
		}},
	}
}

func (r *rollout) registerFlags(f *flag.FlagSet) {
	f.StringVar(&r.proxyURL, "kubernetes.url", "",
		"URL of \"kubectl proxy\". If empty, the command must run in a pod, and uses its service account.")
	f.StringVar(&r.namespace, "namespace", "duramen", "Namespace of the installation.")
	f.StringVar(&r.release, "release", "duramen", "Value of the label app.kubernetes.io/instance.")
	f.StringVar(&r.chart, "chart", "duramen", "Value of the label duramen/chart, which is the alias of a subchart.")
	f.StringVar(&r.keySecrets, "key-secrets", "duramen-key",
		"Comma-separated names of the Secrets with the cluster keys, in the order in which the pods\nuse them. "+
			"Empty for a single node.")
	duration.Var(f, &r.timeout, "timeout", 10*time.Minute, "Maximum time to wait for each step.")
}

// wait calls check until it has returned nil for the time stable. It prints each new error, because
// the error explains the delay. After the timeout, it returns the last error.
func (r *rollout) wait(ctx context.Context, stable time.Duration, check func() error) error {
	var printed string
	start, since := time.Now(), time.Now()
	for {
		err := check()
		switch {
		case err == nil && time.Since(since) >= stable:
			return nil
		case errors.Is(err, errRevoked):
			return err
		case err != nil && time.Since(start) >= r.timeout:
			return fmt.Errorf("stopped after waiting for %s: %w", r.timeout, err)
		case err != nil:
			since = time.Now()
			// Only the beginning is compared, because errors of the bucket end with a request ID.
			if beginning := fmt.Sprintf("%.150s", err); beginning != printed {
				printed = beginning
				r.logf("waiting: %s", strings.TrimSpace(err.Error()))
			}
		}
		if err := service.Wait(ctx, pollInterval); err != nil {
			return err
		}
	}
}

func (r *rollout) logf(format string, args ...any) {
	fmt.Fprintln(r.out, time.Now().UTC().Format(time.TimeOnly), fmt.Sprintf(format, args...))
}
