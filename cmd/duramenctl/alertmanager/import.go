// Package alertmanager implements the "duramenctl alertmanager" command group, which Command returns. Its import
// command copies a tenant's configuration and silences from Alertmanager, Cortex or Mimir through their HTTP APIs.
// The Duramen server validates the configuration, so this package does not need Alertmanager's libraries.
package alertmanager

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

const (
	configPath   = "/api/v1/alerts"
	silencesPath = "/api/v2/silences"
	// apiPrefix precedes silencesPath in Duramen, and by default in Cortex and Mimir.
	apiPrefix = "/alertmanager"
	// maxResponseBytes is far above the size of the silences that a server accepts.
	maxResponseBytes = 256 << 20
)

// importer holds the flags and the output streams of "alertmanager import".
type importer struct {
	from, to                        cli.Server
	prefix, configFile, templateDir string
	overwrite, dryRun               bool

	env cli.Env
}

// Command returns the "alertmanager" command group.
func Command() cli.Command {
	const example = "duramenctl alertmanager import -from.url=http://localhost:9093 -config-file=alertmanager.yml"
	var i importer
	return cli.Command{
		Name: "alertmanager", Summary: "configure and test the built-in Alertmanager", Example: example,
		Commands: []cli.Command{loadCommand(), testCommand(), {
			Name: "import", Args: "-from.url=URL [flags]", NoArgs: true,
			Summary: "copy the configuration and silences from Alertmanager, Cortex or Mimir",
			Long: `Copies the unexpired silences of one tenant, then its configuration, and verifies both. The old
server is not modified, and the command is safe to repeat. Prometheus Alertmanager hides secrets
in its API, so it requires -config-file.`,
			Example: example, Flags: i.registerFlags, Run: i.run,
		}},
	}
}

func (i *importer) registerFlags(f *flag.FlagSet) {
	i.to.RegisterFlags(f)
	var source flag.FlagSet
	i.from.RegisterConnection(&source, "", "Base URL, without an API path. Required.")
	source.StringVar(&i.from.Tenant, "tenant", "", "Tenant ID. Default: the value of -tenant.")
	source.StringVar(&i.prefix, "prefix", "",
		"Path before /api/v2. Default: /alertmanager, or no path if -config-file is set.")
	source.VisitAll(func(s *flag.Flag) { f.Var(s.Value, "from."+s.Name, "Old server: "+s.Usage) })

	f.StringVar(&i.configFile, "config-file", "",
		"The alertmanager.yml to import, with its template files. If empty, both are read from Cortex or Mimir.")
	f.StringVar(&i.templateDir, "template-dir", "",
		"Directory with the template files of -config-file. If empty, the paths in that file are used.")
	f.BoolVar(&i.overwrite, "overwrite", false, "Replace a different configuration in Duramen.")
	f.BoolVar(&i.dryRun, "dry-run", false, "Print the changes without applying them.")
}

func (i *importer) validate() error {
	switch {
	case i.from.URL == "":
		return cli.Usagef("-from.url is required")
	case i.templateDir != "" && i.configFile == "":
		return cli.Usagef("-template-dir requires -config-file")
	}
	if err := i.from.Validate(); err != nil {
		return fmt.Errorf("flags of the old server (-from.*): %w", err)
	}
	return i.to.Validate()
}

func (i *importer) run(ctx context.Context, env cli.Env, _ []string) error {
	if err := i.validate(); err != nil {
		return err
	}
	i.env = env
	if i.from.Tenant == "" {
		i.from.Tenant = i.to.Tenant
	}
	if i.prefix == "" && i.configFile == "" {
		i.prefix = apiPrefix
	}

	want, err := i.readSourceConfig(ctx)
	if err != nil {
		return fmt.Errorf("read the old configuration: %w", err)
	}
	silences, err := i.fetchSilences(ctx, &i.from, strings.TrimRight("/"+strings.Trim(i.prefix, "/"), "/"))
	if err != nil {
		return err
	}
	have, etag, err := i.fetchConfig(ctx, &i.to)
	if err != nil {
		return fmt.Errorf("read the configuration in Duramen: %w", err)
	}
	if have != nil && !want.equal(have) && !i.overwrite {
		return cli.CheckFailed(errors.New(
			"import canceled: the tenant already has a different configuration; set -overwrite to replace it"))
	}

	// A configuration without its silences would send notifications for silenced alerts.
	if err := i.importSilences(ctx, silences); err != nil {
		return fmt.Errorf("the configuration was not imported, because silences are missing: %w", err)
	}
	outcome := "imported and verified"
	switch {
	case want.equal(have):
		outcome = "already present"
	case i.dryRun:
		outcome = "would be imported"
	default:
		if err := i.storeConfig(ctx, want, etag); err != nil {
			return fmt.Errorf("import the configuration: %w", err)
		}
	}
	_, err = fmt.Fprintf(env.Stdout, "configuration with %d template files: %s\n", len(want.Templates), outcome)
	return err
}

// request sends a GET request, or a POST request with JSON if body is not nil. It prints the server's warnings.
func (i *importer) request(
	ctx context.Context, server *cli.Server, path string, body any,
) (_ cli.Response, etag string, err error) {
	method, contentType := http.MethodGet, ""
	var data []byte
	if body != nil {
		method, contentType = http.MethodPost, "application/json"
		if data, err = json.Marshal(body); err != nil {
			return cli.Response{}, "", err
		}
	}
	res, err := server.Open(ctx, method, path, contentType, data)
	if err != nil {
		return cli.Response{}, "", err
	}
	defer res.Body.Close()
	for _, warning := range res.Header.Values("Warning") {
		fmt.Fprintln(i.env.Stderr, "warning:", strings.TrimPrefix(warning, "199 - "))
	}
	data, err = io.ReadAll(http.MaxBytesReader(nil, res.Body, maxResponseBytes))
	return cli.Response{Status: res.StatusCode, Body: data}, res.Header.Get("ETag"), err
}
