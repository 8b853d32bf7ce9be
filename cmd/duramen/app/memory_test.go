package app

import (
	"io"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

// TestEveryComponentHasMemoryBudget checks that the plan and the wiring agree for every target.
func TestEveryComponentHasMemoryBudget(t *testing.T) {
	consumers := map[string]memory.Consumer{
		"http server": memory.Requests, "manifests": memory.Manifests, "ingester": memory.Heads,
		"compactor": memory.Compaction, "store": memory.ChunkBuffers, "querier": memory.Queries,
		"metric usage": memory.MetricUsage, "replicator": memory.Replication, "distributor": memory.SeriesCache,
		"ingester membership": memory.ReadStreams,
	}
	targets := []string{roleAll}
	for _, role := range allRoles() {
		for _, target := range targets[1:] {
			targets = append(targets, target+","+role)
		}
		targets = append(targets, role)
	}
	require.Len(t, targets, 64)

	for _, target := range targets {
		cfg := DefaultConfig()
		cfg.Target, cfg.Memory.LimitBytes = target, 512<<20
		plan := cfg.memoryPlan()
		require.NoError(t, plan.Check(), target)

		built := map[string]bool{}
		for _, c := range newRoles(&processCore{cfg: cfg}).wiring() {
			built[c.name] = true
		}
		for name, consumer := range consumers {
			require.Equal(t, built[name], plan.Bytes(consumer) > 0, "%s of target %s", name, target)
		}
		keepsState := built["ingester"] || built["distributor"] || built["rules"]
		require.Equal(t, keepsState, plan.Bytes(memory.TenantState) > 0, target)
	}
}

func TestRequestBodiesFollowMemoryLimit(t *testing.T) {
	cfg := DefaultConfig()
	cfg.DataDir, cfg.Memory.LimitBytes = t.TempDir(), 1<<30
	a, err := New(cfg, io.Discard)
	require.NoError(t, err)
	defer func() { require.NoError(t, a.close()) }()

	account := a.inflight.NewAccount("client")
	defer account.Close()
	require.NoError(t, account.Charge(30<<20))
	require.Equal(t, errkind.TooLarge, errkind.Of(account.Charge(30<<20)))
}

func TestOvercommittedMemoryIsReported(t *testing.T) {
	// The file uses the former name of memory.limit_bytes.
	file := writeFile(t, "chunkstore: {memory: {limit_bytes: 1GiB}}\nserver: {max_inflight_bytes: 1GiB}")
	cmd, err := Parse([]string{"-config.file", file, "-data-dir", t.TempDir()}, nil)
	require.NoError(t, err)
	const want = "limit of 1.00 GiB (memory.limit_bytes); add memory, or lower server.max_inflight_bytes"

	var output, log strings.Builder
	require.NoError(t, checkConfig(cmd.Config, &output))
	require.Contains(t, output.String(), want)

	a, err := New(cmd.Config, &log)
	require.NoError(t, err)
	require.Equal(t, health.Warning, health.StateOf(a.unguardedCheck(t, "memory")))
	require.NoError(t, a.close())
	require.Contains(t, log.String(), want)
}

func TestDocumentedMemoryBudgets(t *testing.T) {
	var table strings.Builder
	for consumer, title := range []string{
		memory.Base: "Program and connections (reserved)", memory.Heads: "Active series (reserved)",
		memory.TenantState: "Tenant state", memory.Requests: "Request bodies", memory.SeriesCache: "Series cache",
		memory.Replication: "Writes to ingesters", memory.ReceivedWrites: "Writes from distributors",
		memory.ReadStreams: "Responses to queriers", memory.Queries: "Queries, rules and pieces",
		memory.ResultCache: "Result cache", memory.MetricUsage: "Metric usage",
		memory.IndexDirectories: "Directory cache", memory.IndexPages: "Page cache",
		memory.ChunkBuffers: "Chunk buffers", memory.Manifests: "Manifests", memory.Uploads: "Upload buffers",
		memory.Compaction: "Compaction jobs",
	} {
		table.WriteString("| " + title)
		for _, target := range append([]string{roleAll}, allRoles()...) {
			cfg := DefaultConfig()
			cfg.Target, cfg.Memory.LimitBytes, cfg.Bucket.Backend = target, 4<<30, "s3"
			table.WriteString(" | " + strconv.FormatInt(cfg.memoryPlan().Bytes(memory.Consumer(consumer))>>20, 10))
		}
		table.WriteString(" |\n")
	}

	page, err := os.ReadFile("../../../docs/operations/capacity-planning.md")
	require.NoError(t, err)
	if !strings.Contains(string(page), table.String()) {
		t.Errorf("capacity-planning.md must contain these rows:\n%s", &table)
	}
}

func TestBothNamesOfMemoryLimit(t *testing.T) {
	// A file that an earlier version printed with -config.print has the former name with the value 0.
	cmd, err := Parse([]string{"-memory.limit-bytes=1GiB", "-chunkstore.memory.limit-bytes=0"}, nil)
	require.NoError(t, err)
	require.EqualValues(t, 1<<30, cmd.Config.memoryPlan().Limit.Bytes)

	_, err = Parse([]string{"-memory.limit-bytes=1GiB", "-chunkstore.memory.limit-bytes=2GiB"}, nil)
	require.ErrorContains(t, err, "remove chunkstore.memory.limit_bytes")
}

func TestMemoryLimitWithoutUnitIsRejected(t *testing.T) {
	for _, arg := range []string{"-memory.limit-bytes=512", "-chunkstore.memory.limit-bytes=65536"} {
		_, err := Parse([]string{arg}, nil)
		require.ErrorContains(t, err, "such as 512MiB", arg)
	}
}
