package cluster

import (
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/repo"
	"github.com/duramendb/duramen/test/revision"
)

var upgradeFrom = flag.String("e2e.from", "",
	"Git revision from which TestUpgrade upgrades. It must have the same protocol version. Empty skips the test.")

// output runs a command in dir and returns its trimmed output.
func output(t *testing.T, dir, name string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s %s: %s", name, args, out)
	return strings.TrimSpace(string(out))
}

// buildRevision builds the server at a Git revision, with the same flags as process.Build.
func buildRevision(t *testing.T, from string) (binary string) {
	t.Helper()
	root, err := repo.Root()
	require.NoError(t, err)
	dir := revision.Extract(t, root, from)
	binary = filepath.Join(dir, "duramen")
	output(t, dir, "go", "build", "-o", binary, "./cmd/duramen")
	return binary
}

// TestUpgrade upgrades a cluster zone by zone from another build to the working tree, and rolls it back. No
// write or query may fail. Each zone has one process for each side of the gRPC protocols, so that both
// builds call each other.
func TestUpgrade(t *testing.T) {
	if *upgradeFrom == "" {
		t.Skip("run `make suites ONLY=upgrade`")
	}
	previous := buildRevision(t, *upgradeFrom)
	u := startUpgrade(t, previous)

	for _, step := range []struct{ name, binary string }{{"upgrade", duramenBinary}, {"rollback", previous}} {
		for _, zone := range zones {
			u.phase(step.name+" of zone "+zone, func() { u.replaceZone(zone, step.binary) })
		}
	}
	u.checkAlertmanager()
	u.stopAndVerify()
}

// startUpgrade starts a cluster of the previous release, and stores data of every kind.
func startUpgrade(t *testing.T, previous string) *upgrade {
	members := append(ingesters(1), frontends(len(zones))...)
	for _, zone := range zones {
		members = append(members, Member{Name: "back-" + zone, Target: "store-gateway,compactor,ruler", Zone: zone})
	}
	args := []string{
		"-limits.rule-query-offset=1s", // Each phase waits for new rule results.
		"-limits.retention-grace-period=0s", "-limits.retention-by-selector=[{match: expired, keep: 7d}]",
		"-limits.pack-blocks-after=7d", "-compactor.shard-series=75",
	}
	u := &upgrade{scenario: newScenarioWith(t, previous, args, members...)}
	u.archiveStart = time.Now().Add(-30 * time.Hour)
	// Queries read up to the whole history, so defaultLoad would become too expensive for this long test.
	u.startLoad(LoadConfig{
		Tenant: "live", Pods: 8, PerRequest: 1, Interval: 500 * time.Millisecond, Scrapes: 3600, QueryConcurrency: 1,
	})
	u.lenientPhase("warm-up", u.awaitSpareZone, 40, 20)
	u.phase("previous release", func() {})
	return u
}

// upgrade holds the state of TestUpgrade. Each phase adds data of every kind, and checks the data of
// all phases so far.
type upgrade struct {
	*scenario

	phases int
	// archives hold samples that are old enough to be read from the bucket.
	archives     []*Load
	archiveStart time.Time
}

// phase calls change, and then uses the features that have persistent data.
func (u *upgrade) phase(name string, change func()) {
	u.t.Helper()
	u.strictPhase(name, func() {
		change()
		began := client.Now()
		u.addRuleAndMetadata()
		u.addArchive()
		u.addHistory()
		u.flushAndCompact()
		u.checkArchives()
		u.checkHistory()
		u.checkRulesAndMetadata(began)
		u.checkRuleGroups()
	}, 40, 20)
}

// replaceZone restarts all processes of a zone with the given binary.
func (u *upgrade) replaceZone(zone, binary string) {
	nodes := slices.DeleteFunc(slices.Clone(u.Nodes), func(n *Node) bool { return n.Zone != zone })
	for _, n := range nodes {
		require.NoError(u.t, n.Terminate(startTimeout), n.Name)
		n.SetBinary(binary)
	}
	u.start(nodes...)
	u.awaitSpareZone()
}

// awaitSpareZone waits until every querier reports that a zone can be restarted.
func (u *upgrade) awaitSpareZone() {
	for _, n := range u.With("querier") {
		u.waitFor(n.Name+" reports a spare zone", func() bool {
			var health struct {
				SpareZones int   `json:"spare_zones"`
				Missing    []any `json:"missing"`
			}
			u.getJSON(n, "/api/v1/cluster", &health)
			return health.SpareZones > 0 && len(health.Missing) == 0
		})
	}
}

// post sends a request that must succeed, and returns the body of the response.
func (u *upgrade) post(n *Node, tenant, path string, body ...string) string {
	u.t.Helper()
	c := client.Duramen(n.URL(), tenant)
	defer c.CloseIdle()
	res, err := c.Post(u.t.Context(), path, body...)
	if err != nil { // The request may have timed out, so show where the process is blocked.
		stacks, _ := c.Get(u.t.Context(), "/debug/pprof/goroutine?debug=1")
		require.NoError(u.t, err, "goroutines of %s:\n%s", n.Name, stacks.Body)
	}
	require.Less(u.t, res.Status, http.StatusMultipleChoices, "%s %s: %s", n.Name, path, res.Body)
	return res.Body
}

// addRuleAndMetadata adds a recording rule and a metric with help text. Successive phases use the
// frontend of the zone that was replaced last.
func (u *upgrade) addRuleAndMetadata() {
	front, tenant := u.With("querier")[(u.phases+len(zones)-1)%len(zones)], u.load.cfg.Tenant
	u.phases++
	u.post(front, tenant, "/prometheus/config/v1/rules/upgrade", fmt.Sprintf(
		"name: phase-%[1]d\ninterval: 1s\nrules:\n  - record: recorded_%[1]d\n    expr: vector(time())\n", u.phases))
	u.post(front, tenant, "/api/v1/import/prometheus", fmt.Sprintf(
		"# HELP described_%[1]d Help of phase %[1]d.\n# TYPE described_%[1]d gauge\ndescribed_%[1]d 1\n", u.phases))
}

// checkRulesAndMetadata waits until the rules of all phases have been evaluated after the given time,
// in milliseconds, and until the metadata of all phases is returned.
func (u *upgrade) checkRulesAndMetadata(since int64) {
	query := fmt.Sprintf(`count({__name__=~"recorded_.+"} > %d)`, since/1000)
	for _, n := range u.With("querier") {
		c := u.client(n)
		u.waitFor(n.Name+" returns new results of all rules", func() bool {
			var vector []struct{ Value client.Point }
			require.NoError(u.t, c.Query(u.t.Context(), query, client.Now(), &vector))
			return len(vector) == 1 && vector[0].Value.V == float64(u.phases)
		})
		u.waitFor(n.Name+" returns the metadata of all phases", func() bool {
			var metadata struct{ Data json.RawMessage }
			u.getJSON(n, "/prometheus/api/v1/metadata", &metadata)
			return strings.Count(string(metadata.Data), "Help of phase") == u.phases
		})
	}
}

// checkRuleGroups waits until every querier returns the state of all rule groups.
func (u *upgrade) checkRuleGroups() {
	type group struct{ Ruler string }
	for _, n := range u.With("querier") {
		u.waitFor(n.Name+" returns the state of all rule groups without a warning", func() bool {
			var state struct {
				Groups      []group  `json:"groups"`
				Unreachable []string `json:"unreachable_rulers"`
				Warnings    []string `json:"warnings"`
			}
			u.getJSON(n, "/api/v1/rule_groups", &state)
			allReported := len(state.Groups) == u.phases && !slices.Contains(state.Groups, group{})
			return allReported && len(state.Unreachable) == 0 && len(state.Warnings) == 0
		})
	}
}

// archiveTenant is the tenant of upgrade.archives.
const archiveTenant = "archive"

// addArchive writes old samples. The archives of successive phases share a block range, so that
// compaction merges blocks of both releases.
func (u *upgrade) addArchive() {
	archive, err := NewLoad(LoadConfig{
		Seed: uint64(u.phases), Tenant: archiveTenant, Pods: 2, PerRequest: 2, Scrapes: 20, Interval: time.Second,
		Start: u.archiveStart.Add(time.Duration(u.phases) * time.Minute),
	}, URLs(u.With("distributor")), nil)
	require.NoError(u.t, err)
	defer archive.Close()
	require.NoError(u.t, archive.Run(u.t.Context(), newRand(u.t)))
	u.archives = append(u.archives, archive)
}

// flushAndCompact uploads the samples of all ingesters, and waits until the replicas of the archives
// are compacted into shards.
func (u *upgrade) flushAndCompact() {
	for _, n := range u.With("ingester") {
		u.post(n, "", "/ingester/flush?wait=true")
	}
	compactor := u.With("compactor")[0]
	u.post(compactor, "", "/compactor/run?wait=true&tenant="+u.load.cfg.Tenant)
	u.waitFor("the archives are compacted", func() bool {
		var status struct{ Version uint64 }
		body := u.post(compactor, "", "/compactor/run?wait=true&tenant="+archiveTenant)
		require.NoError(u.t, json.Unmarshal([]byte(body), &status))
		m := u.readManifest(archiveTenant, status.Version)
		sharded := slices.ContainsFunc(m.Blocks, func(b manifest.Block) bool { return b.Shard != "" })
		return sharded && !slices.ContainsFunc(m.Blocks, func(b manifest.Block) bool { return b.FromIngester() })
	})
}

func (u *upgrade) readManifest(tenant string, manifestVersion uint64) *manifest.Manifest {
	data, err := os.ReadFile(filepath.Join(u.Bucket(), manifest.Key(tenant, manifestVersion)))
	require.NoError(u.t, err)
	m, err := manifest.Decode(data)
	require.NoError(u.t, err)
	return m
}

// checkArchives checks the archives of all phases against their ledgers, through every querier.
func (u *upgrade) checkArchives() {
	before := u.seriesFromBucket()
	for _, archive := range u.archives {
		for _, n := range u.With("querier") {
			report, err := archive.Verify(u.t.Context(), n.URL())
			archive.Close()
			require.NoError(u.t, err, n.Name)
			require.Empty(u.t, report.Warnings, n.Name)
			require.True(u.t, report.OK(), "%s: %v", n.Name, report.First[:min(len(report.First), 10)])
		}
	}
	require.Greater(u.t, u.seriesFromBucket(), before, "the archives must be read from the bucket")
}

// historyTenant has samples that are old enough for a rollup.
const historyTenant = "history"

// historyStart returns the start of the week that holds the samples of historyTenant, in milliseconds.
func (u *upgrade) historyStart() int64 {
	return (u.archiveStart.UnixMilli()/rollup.Week - 3) * rollup.Week
}

func (u *upgrade) addHistory() {
	at := u.historyStart() + rollup.Day + int64(u.phases)*time.Minute.Milliseconds()
	u.post(u.With("distributor")[0], historyTenant, "/api/v1/import/prometheus",
		fmt.Sprintf("old 1 %[1]d\nexpired 1 %[1]d\n", at))
}

// checkHistory checks that the history is packed, has lost its expired series, and is read from a rollup.
func (u *upgrade) checkHistory() {
	var status struct {
		Rollups int    `json:"rollups"`
		Version uint64 `json:"version"`
	}
	front := u.With("querier")[0]
	body := u.post(u.With("compactor")[0], "", "/compactor/run?wait=true&tenant="+historyTenant)
	require.NoError(u.t, json.Unmarshal([]byte(body), &status))
	require.Positive(u.t, status.Rollups, body)
	m := u.readManifest(historyTenant, status.Version)
	require.Positive(u.t, m.Packing().Blocks, body)
	for _, b := range m.Blocks {
		require.EqualValues(u.t, 1, b.Series, "block %s", b.ULID)
	}

	c := client.Duramen(front.URL(), historyTenant)
	defer c.CloseIdle()
	u.waitFor("a query reads the rollup", func() bool {
		var vector []struct{ Value client.Point }
		require.NoError(u.t, c.Query(u.t.Context(), "sum_over_time(old[7d])", u.historyStart()+rollup.Week, &vector))
		require.Len(u.t, vector, 1)
		require.EqualValues(u.t, u.phases, vector[0].Value.V)
		days, err := c.Metric(u.t.Context(), "duramen_querier_day_reads_total", `source="rollup"`)
		return err == nil && days > 0
	})
}

func (u *upgrade) finalizedLevel(n *Node) int {
	var status struct {
		Level int `json:"finalized_level"`
	}
	u.getJSON(n, "/api/v1/upgrade", &status)
	return status.Level
}

func (u *upgrade) seriesFromBucket() (total float64) {
	for _, n := range u.With("store-gateway") {
		sent, err := u.client(n).Metric(u.t.Context(), "duramen_storegateway_sent_series_total")
		require.NoError(u.t, err)
		total += sent
	}
	return total
}

// requireNoRollback checks that the previous release refuses to start on the upgraded data.
func (u *upgrade) requireNoRollback(previous string) {
	n := u.With("ingester")[0]
	require.NoError(u.t, n.Terminate(startTimeout))
	n.SetBinary(previous)
	require.NoError(u.t, u.Launch(n))
	u.waitFor("the previous release exits", func() bool { return !n.Running() })
	require.Contains(u.t, n.LogTail(3000), "supports only level")
}
