package main

import (
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/compactor"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
)

var (
	runPlan   = command("plan")
	runStatus = command("status")
)

// planDay is the date of the example plan in docs/reference/duramenctl.md.
var planDay = time.Date(2026, 7, 7, 0, 0, 0, 0, time.UTC)

// bucketToCompact returns a filesystem bucket with the manifest of a tenant that has a compaction
// backlog. The bucket contains no block objects.
func bucketToCompact(t *testing.T) (dir string, owner *manifest.Owner) {
	t.Helper()
	dir = t.TempDir()
	bkt, err := bucket.NewFilesystem(dir)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, bkt.Close()) })
	owner = manifest.NewOwner(bkt, func() time.Time { return planDay }, slog.New(slog.DiscardHandler), nil)
	add := func(n int, from, to time.Duration, change func(b *manifest.Block)) {
		for i := range n {
			b := manifest.Block{
				ULID:      ulid.MustNew(uint64(planDay.Add(to).UnixMilli()+int64(i)), nil),
				MinTime:   planDay.Add(from).UnixMilli(),
				MaxTime:   planDay.Add(to).UnixMilli(),
				Level:     1,
				Series:    1000,
				Samples:   480_000,
				Chunks:    4000,
				SizeBytes: 1 << 20,
				Writer:    "ingester/a",
			}
			if change != nil {
				change(&b)
			}
			_, err := owner.Add(t.Context(), "team-a", b)
			require.NoError(t, err)
		}
	}
	merged := func(b *manifest.Block) { b.Level, b.Writer = 2, "compactor/x" }
	for slot := range 12 {
		add(1, time.Duration(2*slot-24)*time.Hour, time.Duration(2*slot-22)*time.Hour, merged)
	}
	for slot := range 3 {
		add(1, time.Duration(2*slot)*time.Hour, time.Duration(2*slot+2)*time.Hour, merged)
	}
	add(3, 6*time.Hour, 8*time.Hour, nil)
	add(3, 8*time.Hour, 10*time.Hour, func(b *manifest.Block) { b.IndexBytes, b.SizeBytes = 40<<30, 100<<30 })
	add(3, 10*time.Hour, 12*time.Hour, nil)
	return dir, owner
}

const atFlag = "-at=2026-07-07T13:00:00Z"

// TestPlanMatchesReference checks that the documented example equals the output of the command.
func TestPlanMatchesReference(t *testing.T) {
	dir, _ := bucketToCompact(t)
	code, out, errs := runPlan(t, "-bucket="+dir, atFlag, "-replicas=3", "team-a")
	require.Equal(t, cli.ExitOK, code, errs)
	reference, err := os.ReadFile(filepath.Join("..", "..", "docs", "reference", "duramenctl.md"))
	require.NoError(t, err)
	var shown strings.Builder
	for line := range strings.Lines(out) {
		if line != "\n" {
			shown.WriteString("    ")
		}
		shown.WriteString(line)
	}
	if !strings.Contains(string(reference), shown.String()) {
		t.Errorf("docs/reference/duramenctl.md does not contain this plan:\n%s", shown.String())
	}

	code, out, errs = runPlan(t, "-bucket="+dir, atFlag, "-format=json",
		"-shipped-up-to=2026-07-07T12:00:00Z", "team-a")
	require.Equal(t, cli.ExitOK, code, errs)
	var p plan.Plan
	require.NoError(t, json.Unmarshal([]byte(out), &p))
	require.Len(t, p.Jobs, 3, "the last range is complete now")
	require.Equal(t, planDay.UnixMilli(), p.OldestUncompacted)
}

func TestPlanUsesShardSeries(t *testing.T) {
	dir, _ := bucketToCompact(t)
	code, out, errs := runPlan(t, "-bucket="+dir, atFlag, "-shard-series=300", "team-a")
	require.Equal(t, cli.ExitOK, code, errs)
	require.Contains(t, out, "split into 4 shards")
}

func TestStatus(t *testing.T) {
	dir, owner := bucketToCompact(t)
	code, out, errs := runStatus(t, "-bucket="+dir, atFlag, "team-a")
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, out, "! oversized, 2026-07-07 08:00 - 10:00, 3 blocks: ")
	require.Contains(t, out, "total: 300 GiB in 24 blocks, 11.5M samples, from 2026-07-06 00:00 to 2026-07-07 12:00\n")
	require.Contains(t, errs, "compaction of tenant team-a is overdue by 13h0m0s")
	require.Contains(t, errs, "compaction skips 3 blocks of tenant team-a: oversized")
	code, _, errs = runStatus(t, "-bucket="+dir, atFlag, "-max-age=24h",
		"-max-index-bytes=1000000000000", "team-a")
	require.Equal(t, cli.ExitOK, code, errs)

	m, err := owner.Refresh(t.Context(), "team-a")
	require.NoError(t, err)
	changed := *m
	changed.Version++
	changed.Deletions = []manifest.Deletion{
		{ID: 1, Selectors: []string{`up{job="x"}`}, MinTime: 0, MaxTime: planDay.UnixMilli(), CreatedAt: planDay.UnixMilli()},
		{ID: 2, Selectors: []string{`down`}, MinTime: 0, MaxTime: 1, CreatedAt: planDay.UnixMilli()},
	}
	changed.NextDeletion = 3
	changed.TenantDeletion = &manifest.TenantDeletion{
		RequestedAt: planDay.UnixMilli(), GraceUntil: planDay.Add(24 * time.Hour).UnixMilli(),
	}
	gone := ulid.MustNew(7, nil)
	changed.Removed = []manifest.RemovedBlock{{ULID: gone, RemovedAt: 1, KeepUntil: planDay.Add(time.Hour).UnixMilli()}}
	changed.Lost = []manifest.LostRange{{MinTime: 0, MaxTime: 1000, Reason: "index was corrupt"}}
	data, err := manifest.Encode(&changed)
	require.NoError(t, err)
	require.NoError(t,
		os.WriteFile(filepath.Join(dir, filepath.FromSlash(manifest.Key("team-a", changed.Version))), data, 0o600))
	report := filepath.Join(dir, "team-a", "duramen", "quarantine", gone.String()+".json")
	require.NoError(t, os.MkdirAll(filepath.Dir(report), 0o700))
	require.NoError(t, os.WriteFile(report, []byte("{}"), 0o600))

	code, out, errs = runStatus(t, "-bucket="+dir, atFlag, "team-a")
	require.Equal(t, cli.ExitOK, code, errs)
	for _, line := range []string{
		"the tenant was marked for deletion at 2026-07-07 00:00; the deletion can be canceled without data loss " +
			"until 2026-07-08 00:00",
		`deletion 1 of up{job="x"} from 1970-01-01 00:00 to 2026-07-07 00:00: hidden since 2026-07-07 00:00, 13 ` +
			`blocks still to be rewritten`,
		"deletions applied to all blocks: 1",
		"quarantined corrupt block: " + gone.String() + ", kept until 2026-07-07 01:00",
		"repair report of block " + gone.String() + ": team-a/duramen/quarantine/" + gone.String() + ".json",
		"lost: samples from 1970-01-01 00:00 to 1970-01-01 00:00: index was corrupt",
	} {
		require.Contains(t, out, line+"\n")
	}
	code, out, errs = runStatus(t, "-bucket="+dir, atFlag, "-format=json", "team-a")
	require.Equal(t, cli.ExitOK, code, errs)
	var st struct {
		Plan      plan.Plan
		Deletions []struct{ Pending []ulid.ULID }
	}
	require.NoError(t, json.Unmarshal([]byte(out), &st))
	require.Len(t, st.Deletions[0].Pending, 13)
	require.Equal(t, plan.SkipTenantDeletion, st.Plan.Skips[0].Reason)

	require.NoError(t,
		os.WriteFile(filepath.Join(dir, filepath.FromSlash(manifest.Key("team-a", changed.Version))), data[1:], 0o600))
	code, _, errs = runStatus(t, "-bucket="+dir, "team-a")
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, errs, "decode manifest")
}

// TestPlanOfServer queries a fake compactor that serves a /compactor response.
func TestPlanOfServer(t *testing.T) {
	atFlag := planDay.UnixMilli()
	running := compactor.JobStatus{ID: "b", Kind: plan.KindDay, Reason: "r", MaxTime: 1, Inputs: 2, Bytes: 1}
	response := compactor.Status{Tenants: []compactor.TenantStatus{{
		Tenant:                    "team-a",
		Version:                   7,
		Blocks:                    9,
		UncompactedRanges:         2,
		OldestUncompactedRangeAge: 5400,
		PendingDeletions:          1,
		Jobs: []compactor.JobStatus{{
			ID:         "a",
			Kind:       plan.KindRange,
			Reason:     "the range is complete and has 3 blocks",
			MinTime:    atFlag,
			MaxTime:    atFlag + 7_200_000,
			Inputs:     3,
			Bytes:      3 << 20,
			JobFailure: compactor.JobFailure{Failures: 2, RetryAt: atFlag + 17_600_000, LastError: "disk full"},
		}, running},
		JobsTotal: 4,
		Running: []compactor.RunningJob{{
			JobStatus: running, StartedAt: atFlag + 14_400_000,
			Progress: merge.Snapshot{Phase: "merging", BytesTotal: 2 << 20, BytesRead: 1 << 20, BytesWritten: 1024},
		}},
		Skips:     []plan.Skip{{Reason: plan.SkipNoCompact, Detail: "marked", MaxTime: 1}},
		LastScan:  atFlag + 14_400_000,
		LastError: "job a: disk full",
	}}}
	var requested string
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requested = r.URL.String()
		if r.FormValue("tenant") != "team-a" {
			_, _ = io.WriteString(w, `{"tenants":[]}`)
			return
		}
		_ = json.NewEncoder(w).Encode(response)
	}))
	defer server.Close()
	code, out, errs := runPlan(t, "-url="+server.URL, "team-a")
	require.Equal(t, cli.ExitOK, code, errs)
	require.Equal(t, "/compactor?tenant=team-a", requested)
	require.Equal(t, `tenant team-a, manifest version 7: 9 blocks, last scanned at 2026-07-07 04:00
ranges due for compaction: 2, the oldest for 1h30m0s
deletions not yet applied to all blocks: 1
last error: job a: disk full

skipped blocks:
  no_compact, 1970-01-01 00:00 - 00:00, 0 blocks: marked

jobs, in execution order, 2 of 4:
  range, 2026-07-07 00:00 to 2026-07-07 02:00, 3 blocks, 3.00 MiB: the range is complete and has 3 blocks
    failed 2 times, retry at 2026-07-07 04:53: disk full
  day, 1970-01-01 00:00 to 1970-01-01 00:00, 2 blocks, 1 B: r
    running since 2026-07-07 04:00, merging: 1.00 MiB of 2.00 MiB read, 1.00 KiB written
`, out)
	code, out, _ = runPlan(t, "-url="+server.URL, "-format=json", "team-a")
	require.Equal(t, cli.ExitOK, code)
	want, err := json.Marshal(response.Tenants[0])
	require.NoError(t, err)
	require.JSONEq(t, string(want), out)
	code, _, errs = runPlan(t, "-url="+server.URL, "b")
	require.Equal(t, cli.ExitFailed, code)
	require.Contains(t, errs, "does not own tenant b")
	code, _, _ = runPlan(t, "-url="+server.URL, "-bucket=.", "team-a")
	require.Equal(t, cli.ExitUsage, code)
	code, _, _ = runPlan(t, "-url=x", "team-a")
	require.Equal(t, cli.ExitUsage, code)
}

func TestPlanAndStatusRejectInvalidUsageAndMissingInputs(t *testing.T) {
	dir, _ := bucketToCompact(t)
	for code, lines := range map[int][][]string{
		cli.ExitUsage: {
			{"-bucket=" + dir},
			{"team-a"},
			{"-bucket=" + dir, "a", "b"},
			{"-bucket=" + dir, "../a"},
			{"-bucket=" + dir, "-format=x", "team-a"},
			{"-bucket=" + dir, "-at=x", "team-a"},
			{"-bucket=" + dir, "-shipped-up-to=x", "team-a"},
		},
		cli.ExitFailed: {{"-bucket=" + dir, "b"}, {"-bucket=" + dir + "/missing", "team-a"}},
	} {
		for _, args := range lines {
			for _, name := range []string{"plan", "status"} {
				got, _, errs := command(name)(t, args...)
				require.Equal(t, code, got, "%q: %s", args, errs)
			}
		}
	}
}
