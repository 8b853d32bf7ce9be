package backfill

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunks"
)

// eachSeries calls fn for each series of l. As in queries, the external labels replace the series' own values.
func (l localBlock) eachSeries(
	ctx context.Context, external map[string]string, fn func(labels.Labels, []chunks.Meta),
) (err error) {
	b, err := tsdb.OpenBlock(slog.New(slog.DiscardHandler), l.dir, nil, nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.Close()) }()
	index, err := b.Index()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, index.Close()) }()

	var stored labels.ScratchBuilder
	var metas []chunks.Meta
	all := tsdb.AllSortedPostings(ctx, index)
	for ctx.Err() == nil && all.Next() {
		if err := index.Series(all.At(), &stored, &metas); err != nil {
			return err
		}
		lset := labels.NewBuilder(stored.Labels())
		for name, value := range external {
			lset.Set(name, value)
		}
		fn(lset.Labels(), metas)
	}
	return errors.Join(all.Err(), ctx.Err())
}

// checkDistinct returns an error if the labels of -external-label would merge series of l.
func (u *uploader) checkDistinct(ctx context.Context, l localBlock) error {
	if len(u.labels) == 0 {
		return nil
	}
	var merged error
	seen := map[uint64]bool{}
	err := l.eachSeries(ctx, u.labels, func(lset labels.Labels, _ []chunks.Meta) {
		hash := lset.Hash()
		if seen[hash] && merged == nil {
			merged = fmt.Errorf("block %s was not uploaded, because -external-label would merge several series "+
				"into %s; use a label name that the series do not have", l.ULID, lset)
		}
		seen[hash] = true
	})
	return errors.Join(err, merged)
}
