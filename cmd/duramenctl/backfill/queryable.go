package backfill

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
)

const (
	// pollInterval is the delay between two queries for a block that is not queryable yet.
	pollInterval = 500 * time.Millisecond
	// replicaMargin is how far a sample of one HA replica can be from the sample that replaces it in queries.
	replicaMargin = 10 * time.Minute
)

// errNotQueryable means that a query succeeded but did not return an uploaded sample.
var errNotQueryable = errors.New("not queryable yet")

// Waiter waits until a server returns one sample of each of several blocks. The zero value has no blocks.
type Waiter struct{ probes []probe }

// probe is one sample of a block.
type probe struct {
	block    ulid.ULID
	external map[string]string
	series   labels.Labels
	at       int64 // in milliseconds
}

// Add remembers a sample of each block in dir. The caller may delete dir afterwards.
func (w *Waiter) Add(ctx context.Context, dir string) error {
	found, err := findBlocks([]string{dir})
	if err != nil {
		return err
	}
	return w.add(ctx, found.blocks, nil)
}

// add is like Add for blocks with extra external labels. It skips blocks that have only stale markers.
func (w *Waiter) add(ctx context.Context, blocks []localBlock, extra map[string]string) error {
	for _, l := range blocks {
		series, at, err := findSample(ctx, l.dir)
		if err != nil {
			return fmt.Errorf(
				"cannot check that block %s is queryable: failed to read a sample from its local copy: %w", l.ULID, err)
		}
		if !series.IsEmpty() {
			w.probes = append(w.probes, probe{l.ULID, l.externalLabels(extra), series, at})
		}
	}
	return nil
}

// Await polls the server until it has returned each sample. If that takes longer than the timeout, the error
// comes from cli.CheckFailed.
func (w *Waiter) Await(ctx context.Context, env cli.Env, server *cli.Server, timeout time.Duration) error {
	if len(w.probes) == 0 {
		return nil
	}
	err := w.await(ctx, env, server, timeout)
	if errors.Is(err, errNotQueryable) {
		return cli.CheckFailed(err)
	}
	return err
}

func (w *Waiter) await(ctx context.Context, env cli.Env, server *cli.Server, timeout time.Duration) error {
	start := time.Now()
	for _, p := range w.probes {
		for {
			err := p.query(ctx, server)
			if err == nil {
				break
			}
			if ctx.Err() != nil || time.Since(start) >= timeout {
				return fmt.Errorf("block %s: %w", p.block, err)
			}
			select {
			case <-ctx.Done():
			case <-time.After(pollInterval):
			}
		}
	}

	_, err := fmt.Fprintf(env.Stdout, "queryable now: %s returned a sample from each of %d blocks\n",
		server.URL, len(w.probes))
	return err
}

// query returns an error unless the server returns the sample.
func (p probe) query(ctx context.Context, server *cli.Server) error {
	var limits struct {
		ReplicaLabels []string `json:"block_replica_labels"`
	}
	if len(p.external) > 0 {
		if err := server.RequestJSON(ctx, "/api/v1/user_limits", nil, &limits); err != nil {
			return err
		}
	}

	selected, margin := labels.NewBuilder(p.series), int64(0)
	for name, value := range p.external {
		switch {
		case slices.Contains(limits.ReplicaLabels, name): // Queries remove the label, and may prefer another replica.
			margin = replicaMargin.Milliseconds()
		case p.series.Has(name): // The server may return either value.
			selected.Del(name)
		default:
			selected.Set(name, value)
		}
	}
	var matchers []string
	selected.Labels().Range(func(l labels.Label) {
		matchers = append(matchers, strconv.Quote(l.Name)+"="+strconv.Quote(l.Value))
	})

	var body struct {
		Data struct{ Result []json.RawMessage }
	}
	err := server.RequestJSON(ctx, "/prometheus/api/v1/query", url.Values{
		"query": {fmt.Sprintf("{%s}[%dms]", strings.Join(matchers, ","), 2*margin+1)},
		"time":  {strconv.FormatFloat(float64(p.at+margin)/1000, 'f', 3, 64)},
	}, &body)
	if err != nil {
		return err
	}
	if len(body.Data.Result) == 0 {
		return fmt.Errorf("%w: the server at %s returned no sample for the uploaded series %s at %s",
			errNotQueryable, server.URL, p.series, target.FormatTime(p.at))
	}
	return nil
}

// findSample returns the labels and the timestamp of any sample of the block in dir, or empty labels if there
// is none. It skips stale markers, because queries do not return them.
func findSample(ctx context.Context, dir string) (series labels.Labels, at int64, err error) {
	b, err := tsdb.OpenBlock(slog.New(slog.DiscardHandler), dir, nil, nil)
	if err != nil {
		return series, 0, err
	}
	defer func() { err = errors.Join(err, b.Close()) }()
	q, err := tsdb.NewBlockQuerier(b, math.MinInt64, math.MaxInt64)
	if err != nil {
		return series, 0, err
	}
	defer func() { err = errors.Join(err, q.Close()) }()

	set := q.Select(ctx, false, nil, labels.MustNewMatcher(labels.MatchRegexp, labels.MetricName, ".*"))
	var it chunkenc.Iterator
	for set.Next() {
		it = set.At().Iterator(it)
		for kind := it.Next(); kind != chunkenc.ValNone; kind = it.Next() {
			var v float64
			if kind == chunkenc.ValFloat {
				at, v = it.At()
			} else {
				t, h := it.AtFloatHistogram(nil)
				at, v = t, h.Sum
			}
			if lset := set.At().Labels(); !value.IsStaleNaN(v) && !lset.IsEmpty() {
				return lset.Copy(), at, nil
			}
		}
		if err := it.Err(); err != nil {
			return series, 0, err
		}
	}
	return series, 0, set.Err()
}
