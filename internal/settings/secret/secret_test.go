package secret

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

func TestTextIsMasked(t *testing.T) {
	cfg := struct {
		Password Text `yaml:"password"`
		Unset    Text `yaml:"unset"`
	}{Password: "hunter2"}
	var out bytes.Buffer
	fmt.Fprintf(&out, "%v %+v %#v %s %q %x", cfg, cfg, cfg, cfg.Password, cfg.Password, cfg.Password)
	fmt.Fprintf(&out, "%d %t %X %10.3s", cfg.Password, cfg.Password, cfg.Password, cfg.Password)
	slog.New(slog.NewJSONHandler(&out, nil)).Info("configuration", "secret", cfg.Password, "config", cfg)
	slog.New(slog.NewTextHandler(&out, nil)).Info("configuration", "secret", cfg.Password, "config", cfg)
	j, err := json.Marshal(cfg)
	require.NoError(t, err)
	y, err := yaml.Marshal(cfg)
	require.NoError(t, err)
	out.Write(j)
	out.Write(y)
	require.NotContains(t, out.String(), "hunter2")
	require.NotContains(t, out.String(), fmt.Sprintf("%x", "hunter2"))
	require.Contains(t, string(y), "password: "+Masked)
	require.Contains(t, string(y), `unset: ""`, "an empty secret must not be masked")
}

func TestURLsMaskCredentials(t *testing.T) {
	for _, tt := range []struct{ given, shown string }{
		{"", ""},
		{"http://a:9093, https://b/x", "http://a:9093,https://b/<secret>"},
		{"http://a/", "http://a"},
		{"http://a/hunter2/x", "http://a/<secret>"},
		{"http://a?key=hunter2", "http://a/<secret>"},
		{"http://[::1]:1/#hunter2", "http://[::1]:1/<secret>"},
		{"http://a/<secret>", Masked},
		{"http://me:hunter2@a:9093,http://b", "http://<secret>@a:9093,http://b"},
		{"http://me:hunter2/@a", Masked},
		{"http://me:%hunter2@a", Masked},
		{"me:hunter2@a", Masked},
	} {
		u := URLs(tt.given)
		require.Equal(t, tt.shown, u.String())
		var out bytes.Buffer
		fmt.Fprintf(&out, "%v %+v %#v %s %q %x %d", u, u, u, u, u, u, u)
		slog.New(slog.NewTextHandler(&out, nil)).Info("configuration", "urls", u)
		_, err := u.Parse()
		require.Equal(t, tt.shown == Masked, err != nil, tt.given)
		fmt.Fprint(&out, err)
		require.NotContains(t, out.String(), "hunter2")
	}
}
