package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/s3test"
)

const commandTurns = 3

// commandCase describes a row for a command that moves data.
type commandCase struct {
	name string
	// prepare creates the source of the command in the empty directory dir. It may be nil.
	prepare func(ctx context.Context, r *commandRunner, dir string) error
	// run moves the source to the empty bucket target, and returns the CPU time.
	run func(ctx context.Context, r *commandRunner, binary, source, target string) (time.Duration, error)
	// toS3 selects an S3 bucket as the target. promtool adds promtool as the peer.
	toS3, promtool bool
}

var commandCases = []commandCase{
	{name: "duramenctl import", run: importExport, promtool: true},
	{name: "duramenctl blocks upload", prepare: prepareBlocks, run: upload},
	{name: "duramenctl bucket copy", prepare: prepareBucket, run: copyBucket},
	{name: "duramenctl bucket copy, S3", prepare: prepareBucket, run: copyBucket, toS3: true},
	{name: "duramenctl blocks unpack", prepare: preparePacked, run: unpack},
}

// commandRunner runs commands on the samples of one export.
type commandRunner struct {
	bench    *bench
	export   export
	binaries map[string]string // duramenctl, by column
}

func (b *bench) runCommands(ctx context.Context) (err error) {
	cases := slices.DeleteFunc(slices.Clone(commandCases), func(c commandCase) bool {
		return !b.only.MatchString(c.name)
	})
	if len(cases) == 0 {
		return nil
	}

	r := &commandRunner{bench: b, binaries: map[string]string{previous: ctlBeside(b.before)}}
	if r.binaries[duramen] = ctlBeside(b.prebuilt); r.binaries[duramen] == "" {
		if r.binaries[duramen], err = process.BuildCommand(ctx, "duramenctl", false); err != nil {
			return err
		}
	}
	if r.export, err = writeExport(b.dir, b.inputs); err != nil {
		return err
	}

	for _, c := range cases {
		if err := r.measure(ctx, c); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
	}
	return nil
}

// ctlBeside returns the duramenctl in the directory of a Duramen binary, or "" if there is none.
func ctlBeside(binary string) string {
	if binary == "" {
		return ""
	}
	path := filepath.Join(filepath.Dir(binary), "duramenctl")
	if _, err := os.Stat(path); err != nil {
		return ""
	}
	return path
}

func (r *commandRunner) measure(ctx context.Context, c commandCase) error {
	source, err := r.bench.tempDir()
	if err != nil {
		return err
	}
	if c.prepare != nil {
		if err := c.prepare(ctx, r, source); err != nil {
			return err
		}
	}
	columns := slices.DeleteFunc(r.bench.builds(), func(column string) bool { return r.binaries[column] == "" })
	if c.promtool {
		columns = append(columns, prometheus)
	}

	used := cpuTimes{}
	for range commandTurns {
		for _, column := range columns {
			cpu, err := r.turn(ctx, c, column, source)
			if err != nil {
				return err
			}
			used[column] += cpu
		}
	}
	r.bench.record(row{name: c.name, unit: "1,000 samples", large: true},
		used.perUnit(float64(commandTurns*r.export.samples)/1000))
	return nil
}

// turn runs the command of one column with a new target, and checks that the target has all samples.
func (r *commandRunner) turn(ctx context.Context, c commandCase, column, source string) (time.Duration, error) {
	dir, err := r.bench.tempDir()
	if err != nil {
		return 0, err
	}
	target := dir
	if c.toS3 {
		bucket, err := r.bench.newS3Bucket(ctx)
		if err != nil {
			return 0, err
		}
		dir, target = bucket.dir, bucket.location()
	}

	var cpu time.Duration
	if column == prometheus {
		cpu, err = r.createBlocks(ctx, dir)
	} else {
		cpu, err = c.run(ctx, r, r.binaries[column], source, target)
		dir = filepath.Join(dir, tenantID)
	}
	if err != nil {
		return 0, err
	}
	return cpu, r.checkBlocks(dir)
}

// checkBlocks returns an error unless the blocks in dir have as many samples as the export.
func (r *commandRunner) checkBlocks(dir string) error {
	files, err := filepath.Glob(filepath.Join(dir, "*", block.MetaName))
	if err != nil {
		return err
	}
	samples := 0
	for _, file := range files {
		meta, err := block.ReadMeta(filepath.Dir(file))
		if err != nil {
			return err
		}
		samples += int(meta.Stats.NumSamples)
	}
	if samples != r.export.samples {
		return fmt.Errorf("the new blocks have %d samples, want %d", samples, r.export.samples)
	}
	return nil
}

func prepareBlocks(ctx context.Context, r *commandRunner, dir string) error {
	_, err := r.createBlocks(ctx, dir)
	return err
}

func prepareBucket(ctx context.Context, r *commandRunner, dir string) error {
	_, err := importExport(ctx, r, r.binaries[duramen], "", dir)
	return err
}

// preparePacked needs a server, because only the compactor packs blocks.
func preparePacked(ctx context.Context, r *commandRunner, dir string) error {
	if err := prepareBucket(ctx, r, dir); err != nil {
		return err
	}
	s, err := r.bench.start(ctx, duramen, bucketFlag(dir), packFlag)
	if err != nil {
		return err
	}
	if err := compact(ctx, s, true); err != nil {
		return err
	}
	return s.terminate()
}

func (r *commandRunner) createBlocks(ctx context.Context, dir string) (time.Duration, error) {
	promtool, err := process.Tool("promtool")
	if err != nil {
		return 0, err
	}
	return r.execute(ctx, promtool, "tsdb", "create-blocks-from", "openmetrics", r.export.openMetrics, dir)
}

func importExport(ctx context.Context, r *commandRunner, binary, _, target string) (time.Duration, error) {
	return r.execute(ctx, binary, "import", "-bucket="+target, "-tenant="+tenantID, "-from="+r.export.jsonLines,
		"-start="+r.export.start.Format(time.RFC3339), "-end="+r.export.end.Format(time.RFC3339))
}

func upload(ctx context.Context, r *commandRunner, binary, source, target string) (time.Duration, error) {
	return r.execute(ctx, binary, "blocks", "upload", "-bucket="+target, "-tenant="+tenantID, source)
}

func copyBucket(ctx context.Context, r *commandRunner, binary, source, target string) (time.Duration, error) {
	return r.execute(ctx, binary, "bucket", "copy", "-from="+source, "-to="+target)
}

// unpack works on a copy, because the command changes its bucket. The copy is not measured.
func unpack(ctx context.Context, r *commandRunner, binary, source, target string) (time.Duration, error) {
	if _, err := copyBucket(ctx, r, binary, source, target); err != nil {
		return 0, err
	}
	return r.execute(ctx, binary, "blocks", "unpack", "-bucket="+target, tenantID)
}

// execute runs a program to its end, and returns its CPU time. The program gets its own environment,
// so that it uses neither the contexts nor the credentials of the user.
func (r *commandRunner) execute(ctx context.Context, binary string, args ...string) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	cmd.Env = []string{
		"HOME=" + r.bench.dir, "TMPDIR=" + r.bench.dir,
		"AWS_ACCESS_KEY_ID=" + s3test.AccessKey, "AWS_SECRET_ACCESS_KEY=" + s3test.SecretKey,
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return 0, fmt.Errorf("run %s: %w\n%s", cmd, err, out)
	}
	return cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(), nil
}
