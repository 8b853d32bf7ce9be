// Package vmimport implements "duramenctl import", which copies samples from VictoriaMetrics to a
// bucket. It reads the JSON lines of /api/v1/export from a server or a file, builds one block per
// UTC day, and uploads each block with package backfill. Command returns the command.
//
// The command keeps no local state. The ULID of each block contains a hash of the source, the
// selector and the time range, so the tenant's manifest shows which days are finished.
package vmimport

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/backfill"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/internal/settings/duration"
)

// day is the time range of one request and of one block.
const day = 24 * time.Hour

// settleTime is how long after the end of a time range its late samples may still reach the source.
// A range that is imported earlier does not count as finished.
const settleTime = time.Hour

// uploadDelay is the age up to which samples are normally only in the ingesters.
const uploadDelay = 4 * time.Hour

// importer holds the flags and the state of one run of the command.
type importer struct {
	to                        cli.Server // The URL is optional.
	bucketFlags               target.Flags
	source                    cli.Server // The URL can also be the path of a file.
	tenant, match, start, end string
	force                     bool
	wait                      time.Duration
	bufferBytes               int // limit of the estimated memory for samples

	now      time.Time
	bucket   *target.Bucket
	progress *cli.Progress
	identity string           // identifies the source and the selector
	finished map[string]bool  // keys of the days that the manifest lists
	stored   []manifest.Block // the blocks of the tenant before this run
	uploaded backfill.Waiter
	deleted  bool // true if the tenant has ever deleted or lost samples
}

// Command returns the "import" command.
func Command() cli.Command { return (&importer{now: time.Now(), bufferBytes: 128 << 20}).command() }

func (im *importer) command() cli.Command {
	return cli.Command{
		Name: "import", Args: "-bucket=BUCKET -from=URL|FILE -start=TIME [flags]",
		Summary: "import samples from VictoriaMetrics into a bucket",
		Long:    "A second run skips the finished days. The token, basic-auth and TLS flags apply to VictoriaMetrics.",
		Example: "duramenctl import -bucket=./data/bucket -from=http://localhost:8428 -start=2026-01-01",
		Flags: func(f *flag.FlagSet) {
			im.bucketFlags.RegisterBucket(f)
			im.source.URLFlag = "from"
			im.source.RegisterConnection(f, "",
				"Base URL of VictoriaMetrics, or a file with the output of its export API.")
			im.to.RegisterTenant(f,
				"Tenant `ID` to import the samples for. If empty, the server at -url selects it. Without a server,\n"+
					"it is \"anonymous\" if there is no other tenant.")
			im.to.RegisterOnlyURL(f,
				"Base URL of a Duramen server that uses this bucket. If set, the command waits until the\nserver "+
					"returns a sample from each day. Its token comes from DURAMENCTL_TOKEN or a context.")
			duration.Var(f, &im.wait, "wait", time.Minute, "Maximum time to wait for the samples to become queryable.")
			f.StringVar(&im.match, "match", "", "Series `selector` for a URL. The default selects all series.")
			f.StringVar(&im.start, "start", "", "Start `time`, such as 2026-01-01 or -30d.")
			f.StringVar(&im.end, "end", "now", "End `time` (exclusive).")
			f.BoolVar(&im.force, "force", false,
				"Also import the days that were imported before. To replace stored values, delete them first.")
		},
		Run: im.run,
	}
}

func (im *importer) run(ctx context.Context, env cli.Env, args []string) error {
	isURL := strings.Contains(im.source.URL, "://")
	start, startErr := cli.ParseTime(im.start, im.now)
	end, endErr := cli.ParseTime(im.end, im.now)
	switch err := cmp.Or(startErr, endErr, target.CheckWritableTenant(im.to.Tenant)); {
	case len(args) > 0 || im.source.URL == "" || im.start == "":
		return cli.Usagef("expected -from and -start, and no arguments")
	case err != nil:
		return cli.Usagef("%w", err)
	case !isURL && im.match != "":
		return cli.Usagef("-match requires a URL in -from")
	case start.Unix() < 0 || !start.Before(end) || end.After(im.now):
		return cli.Usagef("-start must be between 1970 and -end, and -end must not be in the future")
	case im.wait <= 0:
		return cli.Usagef("-wait must be positive, got %s", im.wait)
	}
	if im.to.URL != "" {
		if _, err := im.to.Client(); err != nil { // Report invalid server flags before the import starts.
			return err
		}
	}

	return im.bucketFlags.WithBucket(ctx, env, func(b *target.Bucket) error {
		if err := b.SelectTenant(ctx, &im.to); err != nil {
			return err
		}
		im.tenant = im.to.Tenant

		m, err := b.Manifests.Current(ctx, im.tenant)
		if err == nil {
			m, err = m.WithSources(ctx, b, nil)
		}
		if err != nil {
			return err
		}
		im.bucket, im.finished, im.deleted = b, map[string]bool{}, m.LastDeletion() > 0 || len(m.Lost) > 0
		im.stored = m.Blocks
		for _, listed := range m.Blocks {
			for _, id := range listed.Sources { // Compaction preserves the ULIDs in Sources.
				im.finished[string(id.Entropy())] = true
			}
		}
		if isURL {
			err = im.importServer(ctx, period{start.UTC(), end.UTC()})
		} else {
			err = im.importFile(ctx, period{start.UTC(), end.UTC()})
		}
		if err != nil {
			return err
		}
		return im.uploaded.Await(ctx, env, &im.to, im.wait) // A wait after each day would slow down the import.
	})
}

// serverIdentity identifies the data of an import. The format must not change, or an import could not be resumed.
// A proxy such as vmauth selects the data by the credentials. The identity has only the paths of the secrets, because
// its hash is visible in the bucket.
func serverIdentity(s cli.Server, match string) string {
	return fmt.Sprintf("{%q %q %q %q %q %q %q %q %q %q} %q", s.URLFlag, s.URL, s.Tenant, s.IfMatch, s.TokenFile,
		s.Username, s.PasswordFile, s.CAFile, s.CertFile, s.KeyFile, match)
}

// importServer imports from a VictoriaMetrics server, with one request per day.
func (im *importer) importServer(ctx context.Context, all period) error {
	im.identity = serverIdentity(im.source, im.match)

	im.progress = cli.NewProgress(im.bucket.Env, "import", int64(len(all.days())), "days")
	defer im.progress.Done()
	for _, p := range all.days() {
		if !im.skip(p) {
			if err := im.export(ctx, p); err != nil {
				return fmt.Errorf("import %s: %w", p.from.Format(time.DateOnly), err)
			}
		}
		im.progress.Add(1)
	}
	return nil
}

// export requests the samples in p from the server and stores them.
func (im *importer) export(ctx context.Context, p period) error {
	query := url.Values{
		// In VictoriaMetrics, {__name__=~".*"} would omit the series without a name.
		"match[]": {cmp.Or(im.match, `{__name__!="" or __name__=""}`)}, "max_rows_per_line": {"500000"},
		// The end of an export is inclusive.
		"start": {p.from.Format(time.RFC3339Nano)}, "end": {p.to.Add(-time.Millisecond).Format(time.RFC3339Nano)},
	}
	res, err := im.source.Open(ctx, http.MethodGet, "/api/v1/export?"+query.Encode(), "", nil)
	if err != nil {
		return err
	}
	defer res.Body.Close()

	if res.StatusCode != http.StatusOK {
		body, _ := io.ReadAll(io.LimitReader(res.Body, 1<<10)) // The status alone is a sufficient error.
		return cli.Response{Status: res.StatusCode, Body: body}.Error()
	}
	// The end of a response is verified by HTTP/2, its length, chunked encoding or the gzip trailer.
	if res.ProtoMajor == 1 && res.ContentLength < 0 && res.TransferEncoding == nil && !res.Uncompressed {
		return errors.New("cannot detect a truncated response, because a proxy has removed its length")
	}
	return im.store(ctx, res.Body, p)
}

// importFile imports from a file. The content identifies the source, because a new export can
// replace the file.
func (im *importer) importFile(ctx context.Context, all period) error {
	f, err := os.Open(im.source.URL)
	if err != nil {
		return err
	}
	defer f.Close()
	hash := sha256.New()
	size, err := io.Copy(hash, f)
	if err != nil {
		return err
	}
	im.identity = string(hash.Sum(nil))

	im.progress = cli.NewProgress(im.bucket.Env, "import", size, "bytes")
	defer im.progress.Done()
	return im.store(ctx, &block.CountingReader{Reader: io.NewSectionReader(f, 0, size), Count: im.progress.Add}, all)
}

// store reads an export to its end, and only then uploads one block per day of p. A truncated
// export therefore never leaves a day that a later run would skip.
func (im *importer) store(ctx context.Context, export io.Reader, p period) (err error) {
	b := &builder{limit: im.bufferBytes}
	if b.dir, err = os.MkdirTemp("", "duramenctl-import-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(b.dir)) }()
	merged, err := b.merge(ctx, export, p)
	if err != nil {
		return err
	}
	if err := im.reportSkipped(b.skipped, merged == nil); err != nil || merged == nil {
		return err
	}
	defer func() { err = errors.Join(err, merged.Close()) }()

	for _, d := range p.days() {
		if !merged.OverlapsClosedInterval(d.from.UnixMilli(), d.to.UnixMilli()-1) || im.skip(d) {
			continue
		}
		dir, err := b.cut(merged, d, im.key(d))
		if err == nil && dir != "" {
			im.progress.Clear()
			im.warnOverlap(d)
			err = backfill.Upload(ctx, im.bucket, &cli.Server{Tenant: im.tenant}, 0, dir)
			if err == nil && im.to.URL != "" {
				err = im.uploaded.Add(ctx, dir)
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// reportSkipped prints the samples of an export that are not imported. It returns an error if none remain.
func (im *importer) reportSkipped(s skipped, all bool) error {
	if all && s.outside > 0 {
		return fmt.Errorf("all %d samples are outside -start and -end; timestamps must be in milliseconds", s.outside)
	}
	if s != (skipped{}) {
		im.progress.Clear()
		fmt.Fprintf(im.bucket.Env.Stdout, "skipped %d samples outside -start and -end, and %d samples that have the "+
			"timestamp of another sample of their series\n", s.outside, s.duplicates)
	}
	return nil
}

// warnOverlap prints a warning if the samples of p can conflict with stored samples.
func (im *importer) warnOverlap(p period) {
	overlaps := func(b manifest.Block) bool { return b.MinTime < p.to.UnixMilli() && b.MaxTime > p.from.UnixMilli() }
	if slices.ContainsFunc(im.stored, overlaps) || im.now.Sub(p.to) < uploadDelay {
		fmt.Fprintf(im.bucket.Env.Stderr, "%s: warning: the tenant may have samples for this time; series with "+
			"equal labels are merged, and keep one value per timestamp\n", p.from.Format(time.DateOnly))
	}
}

// key returns the last 10 bytes of the ULID of the block for p. The first 6 bytes stay the time of
// creation, so that -force creates a new block.
func (im *importer) key(p period) []byte {
	// The key of a period that has not settled differs in each run.
	settled := min(p.to.UnixMilli(), im.now.Add(-settleTime).UnixMilli())
	sum := sha256.Sum256(fmt.Appendln(nil, im.identity, p.from.UnixMilli(), p.to.UnixMilli(), settled))
	return sum[:10]
}

// skip reports whether an earlier run has imported p. If so, it prints a notice.
func (im *importer) skip(p period) bool {
	finished := !im.force && im.finished[string(im.key(p))]
	if finished {
		im.progress.Clear()
		notice := "already imported"
		if im.deleted {
			notice += "; samples that were deleted or lost since then return only with -force"
		}
		fmt.Fprintf(im.bucket.Env.Stdout, "%s: %s\n", p.from.Format(time.DateOnly), notice)
	}
	return finished
}

// period is the half-open time range [from, to) in UTC.
type period struct{ from, to time.Time }

// days splits p at each midnight.
func (p period) days() (days []period) {
	for next := p.from.Truncate(day).Add(day); next.Before(p.to); next = next.Add(day) {
		days = append(days, period{p.from, next})
		p.from = next
	}
	return append(days, p)
}
