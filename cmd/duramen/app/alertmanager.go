package app

import (
	"errors"
	"net/http"
	"os"
	"path/filepath"

	"github.com/duramendb/duramen/alertmanager"
	"github.com/duramendb/duramen/alertmanager/amapi"
	"github.com/duramendb/duramen/alertmanager/amcluster"
	"github.com/duramendb/duramen/alertmanager/delivery"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/httpserver"
	"github.com/duramendb/duramen/tenant/auth"
)

// buildAlertmanager builds the built-in Alertmanager. It stops after the notifier, which passes alerts to it.
func (ru *rulerRole) buildAlertmanager() (_ *service.Service, err error) {
	opts := alertmanager.Options{
		Self:        ru.members.Self(),
		Dir:         filepath.Join(ru.dataDir.Path(), "alertmanager"),
		LocalOnly:   ru.cfg.localOnly(),
		ExternalURL: func() string { return ru.notifier.ExternalURL() },
		Now:         ru.now,
		ClockCheck:  ru.clock.Check,
		Send:        delivery.Send,
		Accounts:    ru.accounts,
	}
	if ru.host.Notify != nil {
		opts.Send = ru.host.Notify
	}
	ru.alertmanager, err = alertmanager.New(ru.cfg.Ruler.Alertmanager, opts, ru.guardedBucket,
		amcluster.New(ru.members), ru.limits, ru.logger("alertmanager"), ru.reg)
	if err != nil {
		return nil, err
	}
	ru.watch("built-in alertmanager", ru.alertmanager.Check)
	return ru.alertmanager.Service(), nil
}

// buildNotificationDrain builds the service that finishes the running deliveries before the ruler leaves the ring.
func (ru *rulerRole) buildNotificationDrain() (*service.Service, error) {
	return service.NewService("notification drain", service.Phases{Stopping: func(error) error {
		ru.alertmanager.Drain()
		return nil
	}}), nil
}

// connectAlertmanager lets the HTTP routes and the notifier reach the replicas of the built-in Alertmanager.
func (ru *rulerRole) connectAlertmanager() {
	cluster := amcluster.New(ru.members)
	ru.alertmanagerClient = &amapi.Client{Forward: cluster.Forward, IsLocal: ru.isLocalClient, Accounts: ru.accounts}
	if ru.alertmanager != nil {
		cluster.Serve(ru.alertmanager, amapi.New(ru.alertmanager, ru.notifier), ru.accounts)
		ru.notifier.UseBuiltIn(ru.alertmanagerClient.PostRuleAlerts)
	}
}

// localOnly reports whether the server is set up for the user of its own machine. Tokens, auth.external
// or an explicit server.enable_admin_api=false show that a proxy forwards the requests of other users.
func (c *Config) localOnly() bool {
	proxied := c.Auth.Enabled() || c.Auth.External || !c.Server.EnableAdminAPI.Or(true)
	return httpserver.IsLoopback(c.Server.HTTPListenAddress) && !proxied
}

// isLocalClient reports whether a client may add receivers at private addresses. A proxy can forward a request
// without adding a header. However, it usually runs as another user, and older versions of nginx use HTTP/1.0.
func (ru *rulerRole) isLocalClient(r *http.Request) bool {
	if !ru.cfg.localOnly() || !httpserver.IsDirectLoopback(r) || !r.ProtoAtLeast(1, 1) {
		return false
	}
	uid, err := httpserver.ClientUser(r)
	if errors.Is(err, errors.ErrUnsupported) {
		return true
	} else if err != nil {
		ru.logger("alertmanager").Debug("treating a loopback client as remote", "err", err)
		return false
	}
	return uid == os.Geteuid()
}

// alertmanagerRoutes returns the routes of the built-in Alertmanager, for a querier or ruler.
func (ru *rulerRole) alertmanagerRoutes() []route {
	read := ru.needs(auth.Read)
	rules := ru.needs(auth.Rules) // A configuration contains secrets, so reading it also needs this permission.
	readOr := func(change auth.Permission) httpserver.Middleware {
		return ru.guard.Enforce(auth.Policy{Needs: auth.Read, NeedsToChange: change})
	}
	forward := func(methods, path string, access httpserver.Middleware) route {
		return newRoute(methods, path, access, ru.alertmanagerClient.Handler(path))
	}
	return []route{
		forward("GET POST DELETE", amapi.ConfigPath, rules).WithBodyLimit(amapi.MaxBodyBytes),
		forward("GET", amapi.V2Path+"/status", read),
		forward("GET", amapi.V2Path+"/receivers", read),
		forward("GET POST", amapi.V2Path+"/alerts", readOr(auth.Rules)).WithBodyLimit(amapi.MaxBodyBytes),
		forward("GET", amapi.V2Path+"/alerts/groups", read),
		forward("GET POST", amapi.V2Path+"/silences", readOr(auth.Silence)).WithBodyLimit(amapi.MaxSilenceBytes),
		forward("GET DELETE", amapi.V2Path+"/silence/{id}", readOr(auth.Silence)),
		forward("GET", amapi.NotificationsPath, read),
		forward("GET", amapi.NotificationsPath+"/route", read),
		forward("POST", amapi.NotificationsPath+"/test", rules).WithBodyLimit(amapi.MaxBodyBytes),
	}
}
