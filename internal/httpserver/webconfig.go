package httpserver

import (
	"errors"
	"fmt"
	"os"

	"github.com/prometheus/exporter-toolkit/web"
	"go.yaml.in/yaml/v3"
)

// CheckWebConfig validates a web configuration file and the certificates that it refers to. An
// empty path is valid.
//
// If requests carry tokens, the file must not have basic authentication users. Both use the
// Authorization header, so one of the two checks would reject each request.
func CheckWebConfig(path string, tokens bool) error {
	err := web.Validate(path)
	if err == nil && path != "" && tokens {
		err = rejectUsers(path)
	}
	if err != nil {
		return fmt.Errorf("server.web_config_file %s: %w", path, err)
	}
	return nil
}

func rejectUsers(path string) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	var file struct {
		Users map[string]string `yaml:"basic_auth_users"`
	}
	if err := yaml.Unmarshal(data, &file); err != nil {
		return err
	}
	if len(file.Users) > 0 {
		return errors.New("basic_auth_users cannot be combined with auth.credentials_file; replace the passwords " +
			"with tokens")
	}
	return nil
}
