package app

import (
	"errors"
	"fmt"
	"os"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant/auth"
)

// buildGuard builds the access control of the HTTP routes.
func buildGuard(a *App) (*service.Service, error) {
	if err := a.cfg.checkBasicAuthUsers(); err != nil {
		return nil, err
	}
	log := a.logger("auth")
	if a.cfg.Auth.Enabled() && a.cfg.hasRole(roleIngester) && a.cfg.Limits.MaxGlobalSeriesPerUser == 0 {
		log.Warn("no default series limit, one tenant can exhaust the memory of an ingester",
			"setting", "limits.max_global_series_per_user")
	}
	a.guard = auth.NewGuard(a.cfg.Auth, auth.Options{
		ReloadPeriod: a.cfg.Limits.ReloadPeriod, Now: time.Now, CheckClock: a.clock.Check,
		DefaultTenant: a.cfg.defaultTenant(),
		AdminAPI:      a.cfg.Server.adminEnabled, AdminAPISetting: a.cfg.Server.EnableAdminAPI.String(),
	}, log, a.reg)
	return a.guard.Service(), nil
}

// checkBasicAuthUsers returns an error if both the credentials file and the web configuration file
// authenticate requests. Both use the Authorization header, so one of them would reject each request.
func (c *Config) checkBasicAuthUsers() error {
	if !c.Auth.Enabled() || c.Server.WebConfigFile == "" {
		return nil
	}
	var file struct {
		Users map[string]string `yaml:"basic_auth_users"`
	}
	data, err := os.ReadFile(c.Server.WebConfigFile)
	if err == nil {
		err = yaml.Unmarshal(data, &file)
	}
	if err == nil && len(file.Users) > 0 {
		err = errors.New("basic_auth_users cannot be combined with auth.credentials_file; replace the passwords " +
			"with tokens")
	}
	if err != nil {
		return fmt.Errorf("server.web_config_file %s: %w", c.Server.WebConfigFile, err)
	}
	return nil
}
