package app

import (
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/settings"
)

func writeFile(t *testing.T, content string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "duramen.yaml")
	require.NoError(t, os.WriteFile(name, []byte(content), 0o600))
	return name
}

func TestParseDefaults(t *testing.T) {
	cmd, err := Parse(nil, []string{"PATH=/bin", "DURAMEN_LOG_LEVEL="})
	require.NoError(t, err)
	require.Equal(t, Run, cmd.Action)
	require.Equal(t, DefaultConfig(), cmd.Config)
	require.Equal(t, "./data", cmd.Config.DataDir)
	require.Equal(t, "127.0.0.1:9009", cmd.Config.Server.HTTPListenAddress)
	require.Equal(t, "127.0.0.1:9095", cmd.Config.Server.GRPCListenAddress)
	require.Equal(t, "data/bucket", cmd.Config.bucketDir())
	require.Empty(t, cmd.Config.Bucket.Filesystem.Directory)
}

func TestPrecedence(t *testing.T) {
	file := writeFile(t, "log: {level: warn}\ndata_dir: from-file\n")
	for _, tc := range []struct {
		name, want string
		args, env  []string
	}{
		{"default", "info", nil, nil},
		{"file", "warn", []string{"-config.file", file}, nil},
		{"environment overrides file", "error", []string{"--config.file=" + file}, []string{"DURAMEN_LOG_LEVEL=error"}},
		{"flag overrides environment", "debug", []string{"-log.level", "debug"}, []string{"DURAMEN_LOG_LEVEL=error"}},
		{
			"flag overrides environment and file", "debug",
			[]string{"-log.level=debug", "-config.file=" + file},
			[]string{"DURAMEN_LOG_LEVEL=error"},
		},
		{"file named by the environment", "warn", nil, []string{"DURAMEN_CONFIG_FILE=" + file}},
		{
			"flag with the default value overrides file", "info",
			[]string{"-log.level=info", "-config.file=" + file},
			nil,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			cmd, err := Parse(tc.args, tc.env)
			require.NoError(t, err)
			require.Equal(t, tc.want, cmd.Config.Log.Level)
		})
	}
}

// TestEverySettingWorksInFileEnvironmentAndFlag sets each setting in all three ways and expects the
// same configuration.
func TestEverySettingWorksInFileEnvironmentAndFlag(t *testing.T) {
	special := map[string]string{
		"target":                                 "all",
		"bucket.backend":                         "filesystem",
		"server.http_listen_address":             "127.0.0.1:1",
		"server.grpc_listen_address":             "127.0.0.1:2",
		"memberlist.bind_address":                "127.0.0.1:3",
		"web.trace_url":                          "http://traces/TRACE_ID",
		"log.level":                              "debug",
		"log.format":                             "json",
		"ingester.wal_sync":                      "commit",
		"ingester.wal_compression":               "zstd",
		"ingester.idle_timeout":                  "2h",
		"ingester.local_retention_period":        "13h",
		"memberlist.join":                        "localhost:7946",
		"tracing.otlp_endpoint":                  "localhost:4317",
		"tracing.otlp_headers":                   "a=b",
		"tracing.sample_ratio":                   "0.5",
		"chunkstore.disk_cache.max_bytes":        "16777216",
		"chunkstore.memory.directories_fraction": "0.06",
		"chunkstore.memory.pages_fraction":       "0.06",
		"chunkstore.memory.chunks_fraction":      "0.06",
		"chunkstore.memory.query_fraction":       "0.06",
		"compactor.memory_fraction":              "0.06",
		"querier.memory_fraction":                "0.06",
		"querier.result_cache_share":             "0.06",
		"memberlist.encryption_keys":             "MDEyMzQ1Njc4OWFiY2RlZg==",
		"ring.replication_factor":                "5",
		"ring.instance_addr":                     "a:9095",
		"grpc_client.silence_timeout":            "7s",
		"compactor.max_index_bytes":              "2097152",
		"server.max_inflight_bytes":              "2097152",
		"memory.tenant_state_bytes":              "2097152",
		"limits.max_memory_bytes":                "33554432",
		"memory.limit_bytes":                     "2097152",
		"chunkstore.memory.limit_bytes":          "2097152",
		"limits.alertmanager_urls":               "http://a:9093",
		"limits.otlp_translation_strategy":       "NoTranslation",
		"limits.retention_by_selector":           `[{"match": "m", "keep": "14d"}]`,
		"limits.rollup_interval":                 "30m",
		"ring.failure_domain":                    "node",
		"ruler.alertmanager_urls":                "http://a:9093",
		"ruler.external_url":                     "http://a",
		"ruler.generator_url":                    "http://a/explore",
	}
	values := map[string]string{
		"true, false or auto":  "true",
		"duration":             "77s",
		"number":               "7.5",
		"true or false":        "true",
		"string":               "x",
		"secret string":        "x",
		"size":                 "2049",
		"non-negative integer": "2049",
		"integer":              "2049", // small enough for a port, large enough for a size
	}
	for _, s := range allSettings(t) {
		t.Run(s.Path, func(t *testing.T) {
			require.NotEmpty(t, s.Help, "no flag -%s or no help", s.Flag)
			require.LessOrEqual(t, strings.ToLower(s.Flag), s.Flag)
			value, ok := special[s.Path]
			if !ok {
				value = values[s.Type]
			}
			if strings.Contains(s.Path, "tls.") {
				return // These settings depend on each other. See TestTLSSettings.
			}
			path := strings.Split(s.Path, ".")
			content := strings.Repeat("}", len(path)-1)
			inFile := value
			if s.Type == "list" {
				inFile = "[" + value + "]"
			}
			content = strings.Join(path, ": {") + ": " + inFile + content
			var extraArgs []string
			if s.Path == "memberlist.join" || s.Path == "ring.replication_factor" {
				extraArgs = []string{"-bucket.filesystem.directory=shared"}
			}
			fromFile, err := Parse(append(extraArgs, "-config.file", writeFile(t, content)), nil)
			if len(path) == 3 && path[0] == "bucket" && path[1] != "filesystem" && path[2] != "upload_buffer_bytes" {
				// The default backend is filesystem, so each source must reject the setting.
				_, envErr := Parse(nil, []string{s.Env + "=" + value})
				_, flagErr := Parse([]string{"-" + s.Flag + "=" + value}, nil)
				for _, err := range []error{err, envErr, flagErr} {
					require.ErrorContains(t, err, s.Path+` is set, but bucket.backend is "filesystem"`)
				}
				return
			}
			require.NoError(t, err)
			fromEnv, err := Parse(extraArgs, []string{s.Env + "=" + value})
			require.NoError(t, err)
			fromFlag, err := Parse(append(extraArgs, "-"+s.Flag+"="+value), nil)
			require.NoError(t, err)
			require.Equal(t, fromFile, fromEnv)
			require.Equal(t, fromFile, fromFlag)
			if s.Default != value {
				require.NotEqual(t, DefaultConfig(), fromFile.Config, "the value has no effect")
			}
		})
	}
}

func TestEveryFlagIsASetting(t *testing.T) {
	flags := map[string]bool{}
	for _, s := range allSettings(t) {
		flags[s.Flag] = true
	}
	newLayers().Settings.VisitAll(func(f *flag.Flag) {
		require.True(t, flags[f.Name], "-%s has no key in the configuration file", f.Name)
	})
}

func TestFlagNamesAreStable(t *testing.T) {
	l := newLayers()
	for _, name := range []string{
		"target", "data-dir", "server.http-listen-address",
		"server.grpc-listen-address", "memberlist.bind-address", "memberlist.advertise-address",
		"memberlist.cluster-label", "ring.instance-id", "ring.instance-zone",
		"ring.replication-factor", "memberlist.join",
		"bucket.backend", "bucket.filesystem.directory", "bucket.single-writer", "bucket.s3.bucket-name",
		"bucket.s3.endpoint", "bucket.s3.access-key-id", "bucket.s3.secret-access-key", "log.level",
	} {
		require.NotNil(t, l.Settings.Lookup(name), name)
	}
}

func TestInvalidSettings(t *testing.T) {
	for _, tc := range []struct {
		name, file string
		args, env  []string
		want       []string
	}{
		{
			name: "unknown flag", args: []string{"-log.levle=info"},
			want: []string{"-log.levle: unknown flag; did you mean -log.level?"},
		},
		{name: "part of a name", args: []string{"-retention=30d"}, want: []string{"mean -limits.retention-period or"}},
		{name: "an action", args: []string{"-config.chekc"}, want: []string{"did you mean -config.check?"}},
		{
			name: "unknown flag with a value", args: []string{"-zzz", "7"},
			want: []string{"-zzz: unknown flag", "duramen -h"},
		},
		{
			name: "unknown setting", file: "server: {http_listen_adress: \":1\"}",
			want: []string{"line 1: server.http_listen_adress: unknown setting", "did you mean http_listen_address?"},
		},
		{
			name: "unknown variable", env: []string{"DURAMEN_LOG_LEVLE=info"},
			want: []string{"DURAMEN_LOG_LEVLE: unknown environment variable; did you mean DURAMEN_LOG_LEVEL?"},
		},
		{
			name: "flag not a number", args: []string{"-limits.max-global-series-per-user=many"},
			want: []string{`-limits.max-global-series-per-user is "many"; must be an integer`},
		},
		{
			name: "variable not a duration", env: []string{"DURAMEN_LIMITS_OUT_OF_ORDER_TIME_WINDOW=3"},
			want: []string{`DURAMEN_LIMITS_OUT_OF_ORDER_TIME_WINDOW is "3"; must be a duration such as`},
		},
		{
			name: "file not a duration", file: "limits: {out_of_order_time_window: 3}",
			want: []string{`limits.out_of_order_time_window is "3"; must be a duration`},
		},
		{
			name: "value missing", args: []string{"-data-dir"},
			want: []string{"-data-dir: missing value; must be a string"},
		},
		{name: "argument", args: []string{"run"}, want: []string{`unexpected argument "run"`}},
		{name: "dash", args: []string{"--", "x"}, want: []string{`unexpected argument "--"`}},
		{
			name: "missing file", args: []string{"-config.file=/nowhere.yaml"},
			want: []string{"config.file: open /nowhere.yaml"},
		},
		{name: "several errors", args: []string{"-a", "-b"}, want: []string{"-a: ", "-b: "}},
		{
			name: "limit out of range", args: []string{"-limits.max-global-series-per-user=-1"},
			want: []string{"limits.max_global_series_per_user is -1; must be positive"},
		},
		{
			name: "future", args: []string{"-limits.creation-grace-period=31m"},
			want: []string{"limits.creation_grace_period is 31m; must be between 0s and 30m"},
		},
		{
			name: "two sections",
			args: []string{"-limits.max-global-series-per-user=-1", "-log.level=loud", "-log.format=xml"},
			want: []string{
				"limits.max_global_series_per_user is -1", `log.level is "loud"; must be debug`,
				`log.format is "xml"; must be logfmt or json`,
			},
		},
		{
			name: "ingester", args: []string{"-ingester.local-retention-period=1h"},
			want: []string{"ingester.local-retention-period is 1h"},
		},
		{
			name: "chunk buffers",
			args: []string{
				"-chunkstore.memory.chunks-fraction=0", "-chunkstore.memory.query-fraction=1.5",
			},
			want: []string{"chunkstore.memory.chunks_fraction is 0", "chunkstore.memory.query_fraction is 1.5"},
		},
		{
			name: "distributor", args: []string{"-distributor.series-cache-bytes=-1"},
			want: []string{"distributor.series_cache_bytes is -1"},
		},
		{
			name: "a bucket for each member", args: []string{"-target=ingester"},
			want: []string{"bucket.filesystem.directory is empty", "all members share"},
		},
		{name: "roles", args: []string{"-target=all,alertmanager"}, want: []string{`role "alertmanager"`}},
		{
			name: "no role",
			args: []string{"-target=storage"},
			want: []string{`target is "storage": unknown role "storage"; must be "all" or a list of`},
		},
		{
			name: "store-gateway on a single node",
			args: []string{"-target=all,store-gateway"},
			want: []string{"a store-gateway must be a member of a cluster"},
		},
		{
			name: "ring", args: []string{
				"-ring.instance-id=a b", "-ring.instance-zone=x/y", "-ring.instance-addr=0.0.0.0",
				"-ring.replication-factor=-1",
				"-ring.heartbeat-timeout=1ms",
			},
			want: []string{
				`ring.instance_id is "a b"`, `ring.instance_zone is "x/y"`,
				`ring.instance_addr is "0.0.0.0": wildcard address`,
				"ring.replication-factor is -1, must be",
			},
		},
		{
			name: "s3 without bucket and endpoint", args: []string{"-bucket.backend=s3", "-bucket.s3.sse=AES"},
			want: []string{
				"bucket.s3.bucket_name is empty", "bucket.s3.endpoint is empty", `bucket.s3.sse is "AES"; must be none`,
			},
		},
		{
			name: "a printed secret",
			file: "bucket: {backend: s3, s3: {access_key_id: x, secret_access_key: <secret>}}",
			want: []string{`bucket.s3.secret_access_key is "<secret>"`},
		},
		{
			name: "wrong setting of s3", file: "bucket: {s3: {secret_acces_key: hunter2}}",
			want: []string{"did you mean secret_access_key?"},
		},
		{
			name: "no bucket", args: []string{"-bucket.backend=tape"},
			want: []string{`bucket.backend is "tape"; must be "filesystem", "s3", "gcs" or "azure"`},
		},
		{
			name: "bind address", args: []string{"-memberlist.bind-address=localhost"},
			want: []string{`memberlist.bind_address is "localhost"; use IP:port`},
		},
		{
			name: "no port", args: []string{"-server.http-listen-address=localhost"},
			want: []string{`server.http_listen_address is "localhost": missing port in address`},
		},
		{name: "bad port", args: []string{"-server.http-listen-address=:http"}, want: []string{"0 to 65535"}},
		{
			name: "same port", args: []string{"-server.http-listen-address=127.0.0.1:9095"},
			want: []string{"grpc_listen_address", "another port"},
		},
		{
			name: "zero shutdown timeout", args: []string{"-server.shutdown-timeout=0s"},
			want: []string{"server.shutdown_timeout is 0s"},
		},
		{name: "no data", file: "data_dir: ''", want: []string{"data_dir is empty"}},
		{
			name: "TLS of gossip",
			args: []string{"-memberlist.tls.enabled=true"},
			want: []string{"-memberlist.tls.enabled: unknown flag"},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			args := tc.args
			if tc.file != "" {
				args = append(args, "-config.file="+writeFile(t, tc.file))
			}
			_, err := Parse(args, tc.env)
			for _, want := range tc.want {
				require.ErrorContains(t, err, want)
			}
		})
	}
}

// TestTLSSettings checks that certificate and key must be set together, and that the TLS settings
// work in the file, in the environment and as flags.
func TestTLSSettings(t *testing.T) {
	for path, fields := range map[string][]string{
		"server.grpc_tls": {"cert_file", "key_file", "client_ca_file"},
		"grpc_client.tls": {"cert_file", "key_file", "ca_file", "server_name"},
	} {
		section, sub, _ := strings.Cut(path, ".")
		var args, env []string
		content := section + ": {" + sub + ": {"
		if section == "grpc_client" {
			args, content = append(args, "-grpc-client.tls.enabled"), content+"enabled: true, "
			env = append(env, "DURAMEN_GRPC_CLIENT_TLS_ENABLED=true")
		}
		for _, field := range fields {
			name := strings.ReplaceAll(path+"."+field, "_", "-")
			args, env = append(args, "-"+name+"="+field), append(env, settings.EnvName(name)+"="+field)
			content += field + ": " + field + ", "
		}
		fromFile, err := Parse([]string{"-config.file", writeFile(t, content+"}}")}, nil)
		require.NoError(t, err)
		fromFlags, err := Parse(args, nil)
		require.NoError(t, err)
		fromEnv, err := Parse(nil, env)
		require.NoError(t, err)
		require.Equal(t, fromFile, fromFlags)
		require.Equal(t, fromFile, fromEnv)
		require.NotEqual(t, DefaultConfig(), fromFile.Config)
		_, err = Parse([]string{"-" + strings.ReplaceAll(path, "_", "-") + ".key-file=x"}, nil)
		require.ErrorContains(t, err, path)
		require.ErrorContains(t, err, "cert_file")
	}
}

func TestKubernetesServiceVariablesAreIgnored(t *testing.T) {
	_, err := Parse(nil, []string{
		"DURAMEN_SERVICE_HOST=10.0.0.1", "DURAMEN_SERVICE_PORT=9009", "DURAMEN_SERVICE_PORT_HTTP=9009",
		"DURAMEN_PORT=tcp://10.0.0.1:9009", "DURAMEN_PORT_9009_TCP_ADDR=10.0.0.1",
		"DURAMEN_QUERY_PORT_9009_TCP_PORT=9009",
	})
	require.NoError(t, err)
}

func TestListFlagsAccumulateOnlyWithinLayer(t *testing.T) {
	l := newLayers()
	require.NoError(t, l.ApplyFile(writeFile(t, "memberlist: {join: [file]}")))
	require.Equal(t, []string{"file"}, l.cfg.Memberlist.Join)
	require.NoError(t, l.ApplyEnvironment([]string{"DURAMEN_MEMBERLIST_JOIN=e1, e2"}))
	require.Equal(t, []string{"e1", "e2"}, l.cfg.Memberlist.Join)
	require.NoError(t, l.ApplyArgs([]string{"-memberlist.join=f1", "-memberlist.join=f2"}))
	require.Equal(t, []string{"f1", "f2"}, l.cfg.Memberlist.Join)
}

func TestPrintedConfigRoundTrips(t *testing.T) {
	cmd, err := Parse([]string{
		"-config.print", "-data-dir=/x", "-limits.max-global-series-per-user=7", "-limits.out-of-order-time-window=90m",
		"-log.format=json",
		"-ingester.wal-sync=interval", "-bucket.filesystem.directory=/y", "-querier.timeout=3m",
	}, nil)
	require.NoError(t, err)
	require.Equal(t, Print, cmd.Action)
	var text strings.Builder
	require.NoError(t, Execute(cmd, &text))
	require.Contains(t, text.String(), "out_of_order_time_window: 1h30m\n")
	again, err := Parse([]string{"-config.file=" + writeFile(t, text.String())}, nil)
	require.NoError(t, err)
	require.Equal(t, cmd.Config, again.Config)
	require.Equal(t, 90*time.Minute, again.Config.Limits.OutOfOrderTimeWindow)
}

// TestEveryDurationAcceptsDays sets each duration to "3d" in all three ways, and checks how it is
// printed.
func TestEveryDurationAcceptsDays(t *testing.T) {
	for _, s := range allSettings(t) {
		if s.Type != "duration" {
			continue
		}
		const days = 3 * 24 * time.Hour
		path := strings.Split(s.Path, ".")
		file := writeFile(t, strings.Join(path, ": {")+": 3d"+strings.Repeat("}", len(path)-1))
		for way, apply := range map[string]func(l *layers) error{
			"flag":        func(l *layers) error { return l.ApplyArgs([]string{"-" + s.Flag + "=3d"}) },
			"environment": func(l *layers) error { return l.ApplyEnvironment([]string{s.Env + "=3d"}) },
			"file":        func(l *layers) error { return l.ApplyFile(file) },
		} {
			l := newLayers()
			require.NoError(t, apply(l), "%s: %s", s.Path, way)
			require.Equal(t, days, l.Settings.Lookup(s.Flag).Value.(flag.Getter).Get(), "%s: %s", s.Path, way)
			var text strings.Builder
			require.NoError(t, writeConfig(&text, l.cfg))
			require.Contains(t, text.String(), path[len(path)-1]+": 3d\n", s.Path)
		}
		for _, bare := range []string{"24", "-24"} {
			require.ErrorContains(t, newLayers().ApplyArgs([]string{"-" + s.Flag + "=" + bare}),
				"must be a duration such as", s.Path)
		}
	}
}

func TestActions(t *testing.T) {
	for arg, want := range map[string]Action{
		"-h": Help, "--help": Help, "-version": Version, "-config.check": Check, "-config.print": Print,
		"-config.check=false": Run,
	} {
		cmd, err := Parse([]string{arg}, nil)
		require.NoError(t, err, arg)
		require.Equal(t, want, cmd.Action, arg)
	}
	// An invalid setting fails every action except help.
	_, err := Parse([]string{"-config.check", "-target=x"}, nil)
	require.Error(t, err)
	_, err = Parse([]string{"-h", "-target=x"}, nil)
	require.NoError(t, err)
}

// TestEveryRoleHasItsComponents checks that each role enables the components that no other
// component would pull in.
func TestEveryRoleHasItsComponents(t *testing.T) {
	for target, want := range map[string][]string{
		roleAll:          {"reconciler", "ingester", "store", "querier", "distributor", "tracing"},
		roleStoreGateway: {"store", "grpc server"},
		roleDistributor:  {"replicator", "distributor", "peers", "membership"},
		roleIngester:     {"ingester", "grpc server", "membership"},
		roleQuerier:      {"fan-out", "querier", "store-gateways", "membership"},
		roleCompactor:    {"reconciler", "membership"},
		roleRead:         {"querier", "fan-out", "store", "store gateway", "grpc server"},
	} {
		var names []string
		for _, p := range newRoles(&processCore{cfg: Config{Target: target}}).wiring() {
			names = append(names, p.name)
		}
		require.Subset(t, names, want, target)
	}
}

func TestTargets(t *testing.T) {
	for target, want := range map[string]string{
		"all":                       "distributor ingester querier compactor ruler",
		"store-gateway":             "store-gateway",
		"all,store-gateway":         "distributor ingester querier store-gateway compactor ruler",
		"write":                     "distributor ingester",
		"read":                      "querier store-gateway",
		"backend":                   "store-gateway compactor ruler",
		"backend,read":              "querier store-gateway compactor ruler",
		"compactor,distributor,all": "distributor ingester querier store-gateway compactor ruler",
	} {
		cfg := DefaultConfig()
		cfg.Target = target
		require.Equal(t, want, strings.Join(cfg.roles(), " "), target)
		standalone := target == "all" || target == "all,store-gateway"
		require.Equal(t, !standalone, cfg.clustered(), target)
		require.Equal(t, !standalone, cfg.defaultTenant() == "", target)
	}
	cfg := DefaultConfig()
	cfg.Memberlist.Join = []string{"a:7946"}
	require.True(t, cfg.clustered())
	require.True(t, cfg.hasRole(roleStoreGateway), "in a cluster, all includes the store-gateway")
	require.NoError(t, cfg.Tenancy.HeaderRequired.Set("false"))
	require.Equal(t, "anonymous", cfg.defaultTenant(), "an explicit value overrides auto")
	cfg = DefaultConfig()
	cfg.Ring.ReplicationFactor = 3
	require.True(t, cfg.clustered())
	cfg.Ring.ReplicationFactor = 1
	require.False(t, cfg.clustered())
}
