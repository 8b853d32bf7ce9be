// Package target provides the flags and helpers that duramenctl commands use to work on a bucket or a server.
// Flags.WithBucket opens the bucket given by -bucket or -config, Output prints results as a table
// or as JSON, and ParseBlockArgs and ParseTenantArg parse positional arguments.
//
// A bucket directory is created only if the caller requests it. A mistyped path is therefore
// reported as an error instead of being treated as an empty bucket.
//
// A manifest is the versioned list of a tenant's blocks and series deletions in the bucket.
package target

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket/backend"
	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/tenant"
)

// Flags holds the -bucket, -config and -format flags of a command that reads a bucket.
type Flags struct {
	Output

	Bucket, Config string
	expandEnv      settings.AutoBool
}

// RegisterFlags registers -bucket, -config and -format on f.
func (s *Flags) RegisterFlags(f *flag.FlagSet) {
	s.RegisterBucket(f)
	s.RegisterFormat(f)
}

// RegisterFormat registers -format on f.
func (o *Output) RegisterFormat(f *flag.FlagSet) {
	f.Func("format", "Output `format`: table (default) or json.", func(text string) error {
		if text != "table" && text != "json" {
			return fmt.Errorf("unknown format %q: must be table or json", text)
		}
		o.JSON = text == "json"
		return nil
	})
}

// RegisterBucket registers only -bucket and -config on f.
func (s *Flags) RegisterBucket(f *flag.FlagSet) {
	f.StringVar(&s.Bucket, "bucket", "", "Bucket `location`: a directory, or s3://NAME/[PREFIX]?endpoint=HOST:PORT.\n"+
		"Other S3 settings are URL parameters, such as region=us-east-1, insecure=true or lookup=path.\n"+
		"Credentials are read from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, the shared\n"+
		"credentials file, or the file given by the credentials_file=PATH parameter.\n"+
		"For Google Cloud use gs://NAME/[PREFIX], and for Azure azure://CONTAINER/[PREFIX]?account_name=NAME.")
	f.StringVar(&s.Config, "config", "",
		"Duramen configuration `file` to read the bucket settings from. Alternative to -bucket.")
	f.Var(&s.expandEnv, settings.ExpandEnvFlag, "Expand environment variables in the file of -config.")
}

// HasBucket reports whether -bucket or -config is set.
func (s *Flags) HasBucket() bool { return s.Bucket != "" || s.Config != "" }

// Output selects the output format of a command: human-readable text or JSON.
type Output struct{ JSON bool }

// Write prints a command's result to env.Stdout. In JSON mode it prints v on one line. Otherwise it
// calls the "text" function to print the human-readable form.
//
// The "problems" arguments are faults that the command found. Unless printing fails, Write returns
// them as one error that matches cli.ErrCheckFailed, or nil if there are none.
func (o *Output) Write(env cli.Env, v any, text func(w cli.Text), problems ...error) error {
	var b bytes.Buffer
	var err error
	if o.JSON {
		err = json.NewEncoder(&b).Encode(v)
	} else {
		w := cli.NewText(&b)
		text(w)
		err = w.Flush()
	}
	if err == nil {
		_, err = b.WriteTo(env.Stdout)
	}
	return cmp.Or(err, cli.CheckFailed(errors.Join(problems...)))
}

// Bucket holds what a duramenctl command needs to work on object storage: the open bucket, access to
// the tenants' manifests, and the output settings.
type Bucket struct {
	*backend.Store
	Output

	Manifests *manifest.Owner
	Env       cli.Env
}

// WithBucket opens the bucket given by the -bucket or -config flag, passes it to the callback, and
// closes it afterwards.
func (s *Flags) WithBucket(ctx context.Context, env cli.Env, do func(b *Bucket) error) (err error) {
	bkt, err := s.open(ctx, env)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, bkt.Close()) }()
	return do(&Bucket{bkt, s.Output, manifest.NewOwner(bkt, time.Now, slog.New(slog.DiscardHandler), nil), env})
}

func (s *Flags) open(ctx context.Context, env cli.Env) (*backend.Store, error) {
	switch {
	case s.Bucket != "" && s.Config != "":
		return nil, cli.Usagef("-bucket and -config are mutually exclusive")
	case s.Config != "":
		variables, err := settings.NewVariables(s.expandEnv, env.Variables)
		if err != nil {
			return nil, err
		}
		cfg, dir, err := readConfig(s.Config, variables, nil)
		if err != nil {
			return nil, fmt.Errorf("-config %s: %w", s.Config, err)
		}
		return open(ctx, env, cfg, dir, false)
	case s.Bucket != "":
		return OpenBucket(ctx, env, s.Bucket, false)
	default:
		return nil,
			cli.Usagef("no bucket specified: set -bucket=PATH, -bucket=s3://NAME/?endpoint=HOST or -config=FILE")
	}
}

// OpenBucket opens the bucket at location, which is a directory path or a URL. A missing directory
// is created if create is true, and is an error otherwise.
func OpenBucket(ctx context.Context, env cli.Env, location string, create bool) (*backend.Store, error) {
	cfg, err := backend.ParseURL(location)
	if err != nil {
		return nil, cli.Usagef("%w", err)
	}
	return open(ctx, env, cfg, "", create)
}

// OpenServerBucket opens the bucket of a server with the given configuration file and environment variables.
// dir is the directory of a filesystem bucket, and is empty for other backends.
func OpenServerBucket(
	ctx context.Context, env cli.Env, file string, environ []string,
) (_ *backend.Store, dir string, _ error) {
	variables, err := settings.NewVariables(settings.Auto, environ)
	if err != nil {
		return nil, "", err
	}
	cfg, defaultDir, err := readConfig(file, variables, environ)
	if err != nil {
		return nil, "", fmt.Errorf("read %s: %w", file, err)
	}
	if cfg.Backend == backend.Filesystem {
		dir = cmp.Or(cfg.Filesystem.Directory, defaultDir)
	}
	store, err := open(ctx, env, cfg, defaultDir, false)
	return store, dir, err
}

// open opens a bucket. It rejects a bucket that a newer release has upgraded. This build could report
// the data in such a bucket as corrupt, overwrite it, or copy only a part of it.
func open(
	ctx context.Context, env cli.Env, cfg backend.Config, defaultDir string, create bool,
) (*backend.Store, error) {
	if cfg.Backend == backend.Filesystem && !create {
		if _, err := os.ReadDir(cmp.Or(cfg.Filesystem.Directory, defaultDir)); err != nil {
			return nil, fmt.Errorf("open bucket: %w", err)
		}
	}
	log := slog.New(slog.NewTextHandler(env.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	store, err := backend.New(cfg, defaultDir, nil, log, nil)
	if err != nil {
		return nil, err
	}
	if err := identity.CheckLevel(ctx, store, version.FormatLevel); err != nil {
		return nil, errors.Join(err, store.Close())
	}
	return store, nil
}

// readConfig reads the bucket section of a server configuration file. It also returns the directory
// that the server uses if the section does not set one. The other sections are not validated.
func readConfig(name string, variables settings.Variables, environ []string) (cfg backend.Config, _ string, _ error) {
	data, err := os.ReadFile(name)
	if err != nil {
		return cfg, "", err
	}

	flags := flag.NewFlagSet("", flag.ContinueOnError)
	cfg.RegisterFlags(flags)
	root, err := settings.Parse(data)
	if err != nil {
		return cfg, "", err
	}
	section, dirNode := settings.Lookup(root, "bucket"), settings.Lookup(root, "data_dir")
	err = cmp.Or(settings.CheckMapping(root, "the file"), variables.Expand(section), variables.Expand(dirNode),
		settings.Apply(flags, "bucket", section, "bucket"))
	dataDir := "./data"
	if err == nil && dirNode != nil {
		err = dirNode.Decode(&dataDir)
	}
	flags.VisitAll(func(f *flag.Flag) {
		if value := settings.EnvValue(environ, f.Name); value != "" && err == nil {
			err = settings.Set(flags, f.Name, value, settings.EnvName(f.Name))
		}
	})
	if err == nil {
		err = cfg.Validate()
	}
	return cfg, filepath.Join(dataDir, "bucket"), settings.Summarize(variables.Redact(err))
}

// Tenants returns the IDs of all tenants in the bucket. If a tenant ID is given, Tenants returns
// just that ID, or an error if the bucket has no data for that tenant.
func (b *Bucket) Tenants(ctx context.Context, only string) ([]string, error) {
	all, err := b.Manifests.Tenants(ctx)
	if err != nil || only == "" {
		return all, err
	}
	if !slices.Contains(all, only) {
		return nil, fmt.Errorf("tenant %s not found in %s", only, b.Name())
	}
	return []string{only}, nil
}

// Write prints a command's result to standard output. See Output.Write for the arguments.
func (b *Bucket) Write(v any, text func(w cli.Text), problems ...error) error {
	return b.Output.Write(b.Env, v, text, problems...)
}

// Summary holds the totals of all blocks in a tenant's manifest. MinTime and MaxTime are in
// milliseconds since the Unix epoch.
type Summary struct {
	Tenant    string `json:"tenant"`
	Version   uint64 `json:"version"`
	Blocks    int    `json:"blocks"`
	Samples   uint64 `json:"samples"`
	SizeBytes int64  `json:"size_bytes"` // total size of the blocks
	MinTime   int64  `json:"min_time"`
	MaxTime   int64  `json:"max_time"`
}

// Summarize returns the number, total size, sample count and time range of the blocks that m lists.
func Summarize(m *manifest.Manifest) Summary {
	s := Summary{Tenant: m.Tenant, Version: m.Version, Blocks: len(m.Blocks)}
	for i := range m.Blocks { // Blocks are sorted by MinTime.
		b := &m.Blocks[i]
		s.Samples += b.Samples
		s.SizeBytes += b.SizeBytes
		s.MinTime, s.MaxTime = m.Blocks[0].MinTime, max(s.MaxTime, b.MaxTime)
	}
	return s
}

// NoBucketError returns the error for a location in which no tenant has a manifest. The usual cause
// is that the user passed the wrong directory.
func NoBucketError(name string) error {
	return fmt.Errorf(`%s does not look like a bucket: no tenant in it has a manifest (block list); for a data `+
		`directory, use its "bucket" subdirectory`, name)
}

// CheckWritableTenant validates the -tenant flag of a command that adds samples to a bucket. Like the
// server, it rejects the reserved tenant, because alerts and bills depend on the data of that tenant.
// An empty ID is valid, because Bucket.SelectTenant replaces it.
func CheckWritableTenant(id string) error {
	if id == "" {
		return nil
	}
	if id == tenant.System {
		return cli.Usagef("-tenant: %q is reserved for Duramen's own metrics", id)
	}
	if err := tenant.ValidateID(id); err != nil {
		return cli.Usagef("-tenant: %w", err)
	}
	return nil
}

// ParseTenantArg checks that args consists of exactly one valid tenant ID and returns that ID.
func ParseTenantArg(args []string) (string, error) {
	if len(args) != 1 {
		return "", cli.Usagef("expected exactly one tenant ID as argument")
	}
	id, _, err := ParseBlockArgs(args)
	return id, err
}

// ParseOptionalTenantArg is like ParseTenantArg, but returns "" if there are no arguments.
func ParseOptionalTenantArg(args []string) (string, error) {
	if len(args) > 1 {
		return "", cli.Usagef("expected at most one tenant ID as argument")
	}
	id, _, err := ParseBlockArgs(args)
	return id, err
}

// ParseBlockArgs parses command-line arguments of the form "[TENANT [ULID...]]". It returns an
// empty tenant ID if there are no arguments.
func ParseBlockArgs(args []string) (tenantID string, ids []ulid.ULID, err error) {
	if len(args) == 0 {
		return "", nil, nil
	}
	if err := tenant.ValidateID(args[0]); err != nil {
		return "", nil, cli.Usagef("%w", err)
	}
	for _, text := range args[1:] {
		id, err := ulid.ParseStrict(text)
		if err != nil {
			return "", nil, cli.Usagef("invalid block ULID %q: %w", text, err)
		}
		ids = append(ids, id)
	}
	return args[0], ids, nil
}

// FormatTime formats a timestamp, given in milliseconds since the Unix epoch, as a UTC date and
// time.
func FormatTime(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.DateTime) }

// FormatMinute is like FormatTime but omits the seconds.
func FormatMinute(ms int64) string { return time.UnixMilli(ms).UTC().Format("2006-01-02 15:04") }
