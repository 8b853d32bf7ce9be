package app

import (
	"net"
	"net/http"
	"path/filepath"

	"github.com/duramendb/duramen/distributor/clients"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/httpserver"
	"github.com/duramendb/duramen/tenant/auth"
)

// access authenticates HTTP requests, and provides the access checks of the routes.
type access struct {
	*processCore

	guard     *auth.Guard
	operator  auth.Operator
	tokenUses *auth.UseFile
	clients   *clients.Tracker
}

// buildGuard builds the access control of the HTTP routes.
func (a *access) buildGuard() (*service.Service, error) {
	log := a.logger("auth")
	keys, err := a.cfg.Memberlist.Keys()
	if err != nil {
		return nil, err
	}
	if a.operator, err = a.loadOperator(); err != nil {
		// A full disk must not prevent the start. The next start tries again.
		log.Warn("cannot write the operator token", "err", err)
	}
	a.clients = clients.New(a.now, a.logger("distributor"), a.reg)
	a.guard = auth.NewGuard(a.cfg.Auth, auth.Options{
		ReloadPeriod:    a.cfg.Limits.ReloadPeriod,
		Now:             a.now,
		CheckClock:      a.clock.Check,
		KeysDir:         filepath.Join(a.dataDir.Path(), "issuer-keys"),
		OnRejectedWrite: a.clients.RecordDenied,
		ClusterKeys:     keys,
		DefaultTenant:   a.cfg.defaultTenant(),
		AdminAPI:        a.cfg.Server.adminAPI(),
		Operator:        a.operator,
	}, log, a.reg)
	a.probe("credentials", 0, a.guard.Check)
	if a.cfg.Auth.Enabled() {
		a.watch("issuer keys", a.guard.CheckKeys)
		a.watch("logins", a.guard.CheckLogins)
	}
	return a.guard.Service(), nil
}

// loadOperator returns the operator token of this process. It creates the token if necessary.
func (a *access) loadOperator() (auth.Operator, error) {
	path, err := filepath.Abs(filepath.Join(a.cfg.DataDir, auth.OperatorTokenFile))
	if err != nil {
		return auth.Operator{}, err
	}
	token, err := keepToken(path, auth.NewToken())
	if err != nil {
		return auth.Operator{}, err
	}

	operator := auth.Operator{Token: token, Path: path}
	// The operator's own credentials file may not use the default tenant. A forgotten -tenant must then fail.
	if a.cfg.usesGeneratedTokens() {
		operator.DefaultTenant = a.cfg.defaultTenant()
	}
	return operator, nil
}

// keepToken returns the token in a file. If the file has none, keepToken stores and returns fresh.
func keepToken(path, fresh string) (string, error) {
	if token, err := auth.ReadToken(path); err == nil {
		return token, nil
	}
	return fresh, fsutil.WriteSecret(path, []byte(fresh+"\n"))
}

// logHowToConnect logs the URLs of this process, and where clients get their tokens.
func (a *access) logHowToConnect() {
	scheme, _ := httpserver.Scheme(a.cfg.Server.WebConfigFile) // buildHTTP has checked the file.
	host, port, _ := net.SplitHostPort(a.http.Address())
	if net.ParseIP(host).IsUnspecified() {
		host = "localhost"
	}
	base := scheme + "://" + net.JoinHostPort(host, port)

	var attrs []any
	if a.cfg.hasRole(roleDistributor) {
		attrs = append(attrs, "remote_write", base+"/api/v1/push")
	}
	if a.cfg.hasRole(roleQuerier) {
		attrs = append(attrs, "web_ui", base, "data_source", base+apiPrefix)
	}
	if a.cfg.usesGeneratedTokens() {
		where := "in the data directory of the member that started first"
		if fsutil.Exists(filepath.Join(a.cfg.DataDir, "write-token")) {
			where = "in " + filepath.Join(a.cfg.DataDir, "*-token")
		}
		attrs = append(attrs, "tokens", where+"; print one with: duramenctl token show write|read|monitor|admin")
	}
	a.log.Info("how to connect", append(attrs, "operator_token_file", a.operator.Path)...)
}

func (a *access) buildTokenUses() (*service.Service, error) {
	a.tokenUses = auth.NewUseFile(a.guard, filepath.Join(a.dataDir.Path(), "tokens"))
	return service.NewService("token uses", service.Phases{Running: a.tokenUses.Run}), nil
}

// needs returns the access check of a route that requires one permission.
func (a *access) needs(p auth.Permission) httpserver.Middleware {
	return a.guard.Enforce(auth.Policy{Needs: p})
}

// ownTenantOrAll returns the access check of a route that serves a tenant's own data to a client
// with the permission to read it, and the data of all tenants to a client with the permission "all".
func (a *access) ownTenantOrAll(all auth.Permission) httpserver.Middleware {
	return a.guard.Enforce(auth.Policy{Needs: auth.Read, AllTenants: all})
}

// writeAccess is the access check of all routes that receive samples. It records each request for data health.
func (a *access) writeAccess(next http.Handler) http.Handler {
	return a.needs(auth.Write)(a.clients.Observe(next))
}
