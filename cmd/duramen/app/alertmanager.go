package app

import (
	"errors"
	"net/http"
	"os"
	"path/filepath"

	"github.com/duramendb/duramen/internal/httpserver"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ruler/alertmanager"
	"github.com/duramendb/duramen/ruler/alertmanager/amapi"
	"github.com/duramendb/duramen/ruler/alertmanager/amcluster"
	"github.com/duramendb/duramen/ruler/alertmanager/delivery"
	"github.com/duramendb/duramen/tenant/auth"
)

// buildAlertmanager builds the built-in Alertmanager. It stops after the notifier, which passes alerts to it.
func buildAlertmanager(a *App) (_ *service.Service, err error) {
	opts := alertmanager.Options{
		Self:        a.members.Self(),
		Dir:         filepath.Join(a.dataDir.Path(), "alertmanager"),
		LocalOnly:   a.cfg.localOnly(),
		ExternalURL: func() string { return a.notifier.ExternalURL() },
		Now:         a.now,
		ClockCheck:  a.clock.Check,
		Send:        delivery.Send,
		Accounts:    a.accounts,
	}
	if a.host.Notify != nil {
		opts.Send = a.host.Notify
	}
	a.alertmanager, err = alertmanager.New(a.cfg.Ruler.Alertmanager, opts, a.guardedBucket,
		amcluster.New(a.members), a.limits, a.logger("alertmanager"), a.reg)
	if err != nil {
		return nil, err
	}
	a.watch("built-in alertmanager", a.alertmanager.Check)
	return a.alertmanager.Service(), nil
}

// buildNotificationDrain builds the service that finishes the running deliveries before the ruler leaves the ring.
func buildNotificationDrain(a *App) (*service.Service, error) {
	return service.NewService("notification drain", service.Phases{Stopping: func(error) error {
		a.alertmanager.Drain()
		return nil
	}}), nil
}

// connectAlertmanager lets the HTTP routes and the notifier reach the replicas of the built-in Alertmanager.
func (a *App) connectAlertmanager() {
	cluster := amcluster.New(a.members)
	a.alertmanagerClient = &amapi.Client{Forward: cluster.Forward, IsLocal: a.isLocalClient, Accounts: a.accounts}
	if a.alertmanager != nil {
		cluster.Serve(a.alertmanager, amapi.New(a.alertmanager, a.notifier), a.accounts)
		a.notifier.UseBuiltIn(a.alertmanagerClient.PostRuleAlerts)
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
func (a *App) isLocalClient(r *http.Request) bool {
	if !a.cfg.localOnly() || !httpserver.IsDirectLoopback(r) || !r.ProtoAtLeast(1, 1) {
		return false
	}
	uid, err := httpserver.ClientUser(r)
	if errors.Is(err, errors.ErrUnsupported) {
		return true
	} else if err != nil {
		a.logger("alertmanager").Debug("treating a loopback client as remote", "err", err)
		return false
	}
	return uid == os.Geteuid()
}

// alertmanagerRoutes returns the routes of the built-in Alertmanager, for a querier or ruler.
func (a *App) alertmanagerRoutes() []route {
	read := a.needs(auth.Read)
	rules := a.needs(auth.Rules) // A configuration contains secrets, so reading it also needs this permission.
	readOr := func(change auth.Permission) httpserver.Middleware {
		return a.guard.Enforce(auth.Policy{Needs: auth.Read, NeedsToChange: change})
	}
	forward := func(methods, path string, access httpserver.Middleware) route {
		return newRoute(methods, path, access, a.alertmanagerClient.Handler(path))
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
