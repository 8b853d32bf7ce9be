// Package delivery sends a notification through one of Alertmanager's integrations. It restricts the
// addresses of receivers, bounds the cost of templates and responses, and removes secrets from errors.
// Send is the entry point.
package delivery

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/prometheus/alertmanager/alert"
	"github.com/prometheus/alertmanager/config/receiver"
	"github.com/prometheus/alertmanager/dispatch"
	"github.com/prometheus/alertmanager/nflog"
	"github.com/prometheus/alertmanager/notify"
	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/alertmanager/amconfig"
)

const (
	// Timeout limits one attempt.
	Timeout = 30 * time.Second
	// MaxReceiverDataBytes limits Result.ReceiverData.
	MaxReceiverDataBytes = 256

	maxRetryAfter = time.Hour
	lookupTime    = 50 * time.Nanosecond
)

var (
	errTimeout  = fmt.Errorf("notification timed out after %s", Timeout)
	errCABundle = errors.New("SNS is not available to tenants, because the server runs with AWS_CA_BUNDLE")
)

// storeKeys lists the keys that integrations put into an nflog.Store, which cannot be enumerated.
var storeKeys = []string{"threadTs", "channelId"}

// Message is a notification for one integration.
type Message struct {
	Tenant       string
	Config       *amconfig.Config
	Integration  amconfig.Integration
	Route        *dispatch.Route // provides the route labels; may be nil
	GroupKey     string
	GroupLabels  model.LabelSet
	Reason       notify.NotifyReason
	Alerts       alert.AlertSlice
	ExternalURL  *url.URL
	ReceiverData []byte // from the previous Result for the same group and integration
}

// ThreadWarning is the only Result.Warning after which the receiver is known to have the whole message.
const ThreadWarning = "the thread is not continued, because the thread ID is invalid or too long"

// Result is the outcome of one attempt. Its texts are redacted, are valid UTF-8, and have at most 300 characters.
type Result struct {
	Err        error // nil if the notification was delivered
	Retry      bool
	RetryAfter time.Duration // the delay that the receiver has requested, or zero
	Warning    string        // set if a template failed and the default text was sent
	// Summary describes Err, or else Warning, without addresses, templates or response bodies. With the
	// operator's configuration, tenants must see only this text.
	Summary      string
	ReceiverData []byte // identifies a Slack thread
	// Work estimates the CPU time of the attempt.
	Work time.Duration
}

// attempt is the state of one call of Send.
type attempt struct {
	Message

	network   network
	memory    memory
	secrets   secrets
	warning   string
	measured  time.Duration // spent on templates and errors
	signing   time.Duration // estimate for each connection
	redirects redirectWatch

	lostThread bool
}

// Send makes one attempt to deliver m. It closes its connections before it returns. The firewall does not
// apply to the operator's configuration.
//
// Send calls reserve with the total memory as it grows, one call at a time. If reserve
// fails, Result.Err is that error, and Result.Retry is true.
func Send(ctx context.Context, m Message, f Firewall, reserve func(int64) error) Result {
	return send(ctx, m, f, reserve, net.DefaultResolver)
}

func send(
	ctx context.Context, m Message, f Firewall, reserve func(int64) error, resolver *net.Resolver,
) (result Result) {
	ctx, cancel := context.WithTimeoutCause(ctx, Timeout, errTimeout)
	a := &attempt{Message: m, memory: memory{reserve: reserve}}
	n := &a.network
	n.resolver, n.trusted = resolver, m.Config.Operator
	n.receive = a.chargeResponse
	n.allows = func(ip netip.Addr) bool { return m.Config.Operator || f.allows(ip) }
	// The clients must not see the caller's trace, because they would record secret URLs in it.
	n.ctx, n.cancel = context.WithCancelCause(context.Background())
	if ctx.Err() != nil {
		n.abort(context.Cause(ctx))
	}
	n.running.Go(func() {
		<-ctx.Done()
		n.abort(context.Cause(ctx))
	})
	defer func(begin time.Time) { result.Work = a.work(time.Since(begin)) }(time.Now())
	defer n.running.Wait()
	defer cancel()

	store := a.loadStore()
	verdict := a.notify(store)
	defer a.countTime(time.Now())
	if isLongSuccess(verdict.Err()) {
		a.warn("the receiver returned a success status, but its response is too long to check")
	} else if verdict.Err() != nil {
		return a.failure(verdict)
	}
	if a.redirects.dropped.Load() {
		a.warn("the receiver sent a redirect, which can drop the message; configure the final URL")
	}
	result.ReceiverData = a.saveStore(store)
	if a.warning != "" {
		result.Warning = a.secrets.redact(a.warning)
		result.Summary = "the notification was sent, but a template failed, or the response was unusual"
	} else if a.lostThread {
		result.Warning, result.Summary = ThreadWarning, ThreadWarning
	}
	return result
}

// isLongSuccess recognizes the error that Slack's and Rocket.Chat's clients return only after a success status.
func isLongSuccess(err error) bool {
	return errors.Is(err, errLongResponse) && strings.Contains(err.Error(), "could not read response body")
}

func (a *attempt) countTime(begin time.Time) { a.measured += time.Since(begin) }

// work returns Result.Work, which is the larger of a measurement and an estimate. The measurement misses work
// that overlaps a read, such as all work of the SMTP client.
func (a *attempt) work(elapsed time.Duration) time.Duration {
	busy := elapsed - a.network.waiting.add(0)
	if a.Integration.Kind == "sns" { // The AWS client sleeps between retries. Small responses cost little.
		bytes := a.network.received.Load()
		busy = min(busy, time.Duration(bytes*bytes))
	}

	// Encoding and parsing take a time that is proportional to their memory.
	estimate := a.measured + time.Duration(a.network.dials.Load())*a.signing + time.Duration(a.memory.used)*yamlByteTime
	if len(a.Alerts) > 0 { // Alertmanager looks up each annotation of the first alert in all other alerts.
		estimate += time.Duration(len(a.Alerts[0].Annotations)*len(a.Alerts)) * lookupTime
	}
	return max(busy, estimate)
}

// noteSetting records the settings that affect the cost of connections.
func (a *attempt) noteSetting(f amconfig.Field, text string) {
	if strings.HasSuffix(f.Path, "key") && strings.Contains(text, "-----BEGIN") {
		size := time.Duration(min(len(text), 10_000))
		a.signing += size * size * size / 2000 // 140 ms for an RSA key of 8,192 bits
	}
}

// notify builds the client for this attempt only, so that an idle tenant holds none.
func (a *attempt) notify(store *nflog.Store) (verdict notify.NotifyVerdict) {
	defer func() {
		if r := recover(); r != nil {
			verdict = notify.Unrecoverable(fmt.Errorf("integration failed: %v", r), notify.DefaultReason)
		}
	}()
	// With this variable, Alertmanager uses a client that ignores the dial option.
	if a.Integration.Kind == "sns" && !a.Config.Operator && os.Getenv("AWS_CA_BUNDLE") != "" {
		return notify.Unrecoverable(errCABundle, notify.ConfigErrorReason)
	}

	e, err := newExpander(a)
	if err != nil {
		return notify.Retry(0, err, notify.DefaultReason)
	}
	var addresses []string
	for _, c := range e.settings.EmailConfigs {
		server := c.Smarthost.String()
		if err := a.network.relay(c); err != nil {
			return notify.Retry(0, fmt.Errorf("connect to SMTP server: %w", err), notify.DefaultReason)
		}
		addresses = append(addresses, c.Smarthost.String(), server)
	}
	if err := a.fetchToken(amconfig.HTTPConfig(&e.settings)); err != nil {
		return notify.Retry(0, fmt.Errorf("fetch OAuth2 token: %w", err), notify.DefaultReason)
	}
	built, err := receiver.BuildReceiverIntegrations(e.settings, e.template, nil, a.network.clientOptions()...)
	if err != nil {
		return notify.Unrecoverable(err, notify.ConfigErrorReason)
	}

	ctx := notify.WithGroupKey(a.redirects.watch(a.network.ctx), a.GroupKey)
	ctx = notify.WithGroupLabels(ctx, a.GroupLabels)
	ctx = notify.WithRouteLabels(ctx, e.labels)
	ctx = notify.WithReceiverName(ctx, a.Integration.Receiver)
	ctx = notify.WithNotificationReason(ctx, a.Reason)
	verdict = built[0].Notify(notify.WithNflogStore(ctx, store), a.Alerts...)
	if verdict.ShouldRetry() && addresses != nil { // The error names the relay instead of the server.
		text := strings.NewReplacer(addresses...).Replace(verdict.Err().Error())
		// The client joins one error per unknown mechanism, and copies the text so far for each line.
		a.measured += time.Duration(strings.Count(text, "\n")*len(text)/2) * time.Nanosecond
		return notify.Retry(verdict.Delay(), errors.New(text), verdict.Reason())
	}
	return verdict
}

func (a *attempt) failure(verdict notify.NotifyVerdict) Result {
	result := Result{
		Retry:      verdict.ShouldRetry() || verdict.Reason() == notify.RateLimitedReason,
		RetryAfter: min(verdict.Delay(), maxRetryAfter), ReceiverData: a.ReceiverData,
		Summary: summarize(verdict.Reason()),
	}
	err := verdict.Err()
	switch cause := context.Cause(a.network.ctx); {
	case a.memory.denied() != nil:
		result.Err, result.Retry, result.Summary = a.memory.denied(), true, "not enough memory for the notification"
		return result
	case errors.Is(cause, errBlocked):
		err, result.Retry, result.Summary = cause, false, errBlocked.Error()
	case errors.Is(cause, errAddress):
		err, result.Retry, result.Summary = cause, false, errAddress.Error()
	case cause != nil:
		err, result.Retry, result.Summary = cause, true, "the notification timed out or was interrupted"
	}
	result.Err = errors.New(a.secrets.redact(err.Error()))
	return result
}

func summarize(reason notify.Reason) string {
	switch reason {
	case notify.AuthErrorReason:
		return "the receiver rejected the credentials"
	case notify.RateLimitedReason:
		return "the receiver's rate limit is exceeded"
	case notify.ClientErrorReason:
		return "the receiver rejected the notification"
	case notify.ServerErrorReason:
		return "the receiver returned a server error"
	case notify.ConfigErrorReason, notify.FileReadErrorReason:
		return "the receiver's configuration is invalid"
	default:
		return "the notification could not be delivered"
	}
}

// warn records the first problem that does not prevent the delivery.
func (a *attempt) warn(format string, args ...any) {
	if a.warning == "" {
		a.warning = fmt.Sprintf(format, args...)
	}
}

func (a *attempt) loadStore() *nflog.Store {
	store := nflog.NewStore(nil)
	// As in Alertmanager, a group that fires again starts a new thread.
	if len(a.ReceiverData) == 0 || a.Reason == notify.ReasonFirstNotification {
		return store
	}
	var values map[string]string
	if len(a.ReceiverData) > MaxReceiverDataBytes || json.Unmarshal(a.ReceiverData, &values) != nil {
		a.lostThread = true
		return store
	}
	for key, value := range values {
		store.SetStr(key, value)
	}
	return store
}

func (a *attempt) saveStore(store *nflog.Store) []byte {
	values := map[string]string{}
	for _, key := range storeKeys {
		if value, ok := store.GetStr(key); ok {
			values[key] = value
		}
	}
	if len(values) == 0 {
		return nil
	}
	data, err := json.Marshal(values)
	if err != nil || len(data) > MaxReceiverDataBytes {
		a.lostThread = true
		return nil
	}
	return data
}
