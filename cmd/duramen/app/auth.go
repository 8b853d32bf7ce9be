package app

import (
	"path/filepath"

	"github.com/duramendb/duramen/distributor/clients"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant/auth"
)

// buildGuard builds the access control of the HTTP routes.
func buildGuard(a *App) (*service.Service, error) {
	log := a.logger("auth")
	keys, err := a.cfg.Memberlist.Keys()
	if err != nil {
		return nil, err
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
		AdminAPI:        a.cfg.Server.adminEnabled,
		AdminAPISetting: a.cfg.Server.EnableAdminAPI.String(),
	}, log, a.reg)
	return a.guard.Service(), nil
}

func buildTokenUses(a *App) (*service.Service, error) {
	a.tokenUses = auth.NewUseFile(a.guard, filepath.Join(a.dataDir.Path(), "tokens"))
	return service.NewService("token uses", service.Phases{Running: a.tokenUses.Run}), nil
}
