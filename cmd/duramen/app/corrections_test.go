package app

import (
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
)

func TestCorrectionsAreVisibleAtOnceInACluster(t *testing.T) {
	c := newCluster(t)
	var nodes []*node
	for _, zone := range []string{"a", "b", "c"} {
		nodes = append(nodes, c.start(zone+"-0", zone, roleAll, "-server.enable-admin-api=true"))
	}
	c.waitActive()
	at := time.Now().Add(-5 * time.Minute).Truncate(time.Second)
	post := func(n *node, path, body string) {
		t.Helper()
		res := n.do(http.MethodPost, path, strings.NewReader(body), "X-Scope-OrgID", "t")
		require.Less(t, res.status, http.StatusMultipleChoices, res.body)
	}
	write := func(n *node, v int) {
		post(n, "/api/v1/import/prometheus", fmt.Sprintf("m %d %d\n", v, at.UnixMilli()))
	}
	remove := func(n *node) { post(n, "/prometheus/api/v1/admin/tsdb/delete_series?match[]=m", "") }
	expect := func(want string) {
		t.Helper()
		for _, n := range nodes {
			require.Equal(t, want, n.query("t", "m", at))
		}
	}

	write(nodes[0], 1)
	expect("1")
	for v := 2; v <= 3; v++ {
		remove(nodes[1])
		write(nodes[2], v)
		expect(fmt.Sprint(v))
	}

	remove(nodes[0])
	imported := promql.NewStorageSeries(promql.Series{
		Metric: labels.FromStrings(labels.MetricName, "m"), Floats: []promql.FPoint{{T: at.UnixMilli(), F: 4}},
	})
	dir, err := tsdb.CreateBlock([]storage.Series{imported}, t.TempDir(), 0, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	entry, err := block.Upload(t.Context(), nodes[0].guardedBucket, "t", dir, manifest.UploadWriter+"test")
	require.NoError(t, err)
	for _, n := range nodes { // Every process reads the manifest, so the test does not depend on gossip.
		_, err = n.manifests.Add(t.Context(), "t", entry)
		require.NoError(t, err)
	}
	expect("4")
}
