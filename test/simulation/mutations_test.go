package simulation

import (
	"bytes"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/test/repo"
)

var mutate = flag.Bool("simulation.mutations", false, "Run TestRuleIsNecessary, which builds the program many times.")

// mutations disable one rule of the membership or read protocol each, by replacing code in a file.
var mutations = []struct{ rule, scenario, file, code, replacement string }{
	{
		"1 read", "TestQuerierWithoutGossip", "ingester/membership/disk.go",
		"return s.Record.Epoch, s.Generation, nil", "return 1, s.Generation, nil",
	},
	{
		"2 write", "TestDistributorCutOffWithForgottenIngester", "ring/diskstate/state.go",
		"epoch < s.Record.Fence", "false",
	},
	{"3 join", "TestNewIngestersReachOnlyTheBucket", "ring/record/join.go", "have >= need", "true"},
	{
		"4 remove", "TestForcedForget/new_member", "ring/record/changes.go",
		"r.peersSuffice(d) && r.consume(", "true || r.consume(",
	},
	{"5 marker", "TestRestoreWithoutWitness", "ingester/membership/marker/marker.go", "outside) > 1", "outside) == 2"},
	{
		"5 witnesses", "TestBackupOfCleanStopRestored", "ring/diskstate/witness.go",
		"t.replaced[w.StorageID] == t.StoppedRun", "true",
	},
	{
		"6 settle", "TestRestoredDisk", "ring/record/changes.go",
		"r.consume(SettleUploads(*d), reports, minFloor)", "true",
	},
	{"floor", "TestRestoredDisk", "ring/record/record.go", "max(r.Floor, floor)", "0"},
	{"generation", "TestSnapshotReturnsToItsHost", "ring/record/record.go", "max(d.Joined, d.Started)", "d.Joined"},
	{
		"shared bucket", "TestIngesterUsesCopyOfBucket", "ingester/membership/sharedbucket.go",
		`run.ID == ""`, "true",
	},
	{
		"receipt in queries", "TestQuerierUsesCopyOfBucket", "ingester/membership/sharedbucket.go",
		"return errBucketCopy, nil", "return nil, nil",
	},
	{
		"receipt in the record", "TestClusterMovesToCopyOfBucket/floor", "ingester/membership/recordstore/floor.go",
		"next.LoseBefore(latest.Floor)", "",
	},
	{
		"second cluster", "TestSamplesOfSecondClusterAreKept", "ingester/membership/bucket.go",
		"next.RaiseFloor(c.sampleHorizon())", "",
	},
	{"lost range", "TestWALRemovedInTwoZones", "ring/record/loss.go", ">= r.GuaranteedReplicas()", "< 0"},
	{
		"both factors", "TestReplicationFactorRaisedWithoutOneIngester", "ring/record/factor.go",
		"cmp.Or(r.PreviousFactor, r.Factor)", "cmp.Or(r.Factor)",
	},
	{"proof", "TestOneZoneReads", "querier/storage/fanout/zoneproof/zoneproof.go", "if matches {", "if true {"},
}

// TestRuleIsNecessary checks that each mutation causes a silently partial result.
func TestRuleIsNecessary(t *testing.T) {
	root, err := repo.Root()
	require.NoError(t, err)
	for _, m := range mutations {
		t.Run(m.rule, func(t *testing.T) {
			file := filepath.Join(root, m.file)
			source, err := os.ReadFile(file)
			require.NoError(t, err)
			require.Equal(t, 1, strings.Count(string(source), m.code), "the mutation no longer matches the code")
			if !*mutate {
				t.Skip("needs -simulation.mutations")
			}

			mutated, overlay := filepath.Join(t.TempDir(), "mutated.go"), filepath.Join(t.TempDir(), "overlay.json")
			source = bytes.Replace(source, []byte(m.code), []byte(m.replacement), 1)
			require.NoError(t, os.WriteFile(mutated, source, 0o600))
			require.NoError(t, fsutil.WriteJSON(overlay, map[string]any{"Replace": map[string]string{file: mutated}}))
			out, err := exec.CommandContext(t.Context(), "go", "test", "-vet=off", "-count=3", "-overlay="+overlay,
				"-run=^"+m.scenario+"$", ".").CombinedOutput()
			require.Error(t, err, "%s", out)
			require.Contains(t, string(out), "without a warning")
		})
	}
}
