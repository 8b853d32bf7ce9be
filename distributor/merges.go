package distributor

import (
	"hash/maphash"
	"math"
	"slices"
	"sync"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"

	"github.com/duramendb/duramen/distributor/tenantcache"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// This file finds the received series that relabeling merges into one stored series. The received series that
// was the last to appear owns the stored series. It displaces the former owner, whose cache entry gets a mark.
// Cached series without that mark cost nothing. See docs/concepts/write-path.md#relabeling.

const (
	// ownerBytes is the memory of an entry in ownerTable.owners, with room to grow.
	ownerBytes = 96
	// minOwnerSweep is the size at which an ownerTable first removes its expired entries.
	minOwnerSweep = 256
)

// owner is the received series that writes a stored series.
type owner struct {
	key key
	// from and to bound the timestamps of the owner, except those that it has sent through the cache.
	from, to int64
	// received is a hash of the received labels. Unlike key, it is equal for all encodings and HA replicas.
	received uint32
	// contested is true if the series has returned after it was displaced, or has overlapped the former owner.
	contested bool
}

// ownerTable holds the owners of a part of a tenant's stored series. Its lock precedes those of the cache shards.
type ownerTable struct {
	mu      sync.Mutex
	owners  map[uint64]owner // by the hash of the stored labels
	sweepAt int
	closed  bool
}

// claim makes next the owner of a stored series. It reports whether two received series write that series at the
// same time: either their samples overlap, or they take turns. A successor or one rollback does not count.
func (c *cache) claim(stored uint64, next owner, minute uint32) (merged bool) {
	t := &c.owners[stored%cacheShards]
	t.mu.Lock()
	defer t.mu.Unlock()

	former, known := t.owners[stored]
	switch {
	case !known:
		if len(t.owners) >= t.sweepAt {
			c.sweepOwners(t, minute)
		}
		if t.closed || c.bytes.Full() {
			return false
		}
		c.bytes.Add(ownerBytes)
	case former.received == next.received:
		next.from, next.to = min(next.from, former.from), max(next.to, former.to)
		next.contested = former.contested
	case next.to < former.from: // The last samples of a predecessor can arrive late.
		c.setDisplaced(next.key, true)
		return false
	default:
		merged = next.from <= former.to || next.contested && former.contested
		next.contested = next.contested || merged
	}
	if known { // Another HA replica of the same series must also claim it again when it returns.
		c.setDisplaced(former.key, true)
	}
	c.setDisplaced(next.key, false)
	t.owners[stored] = next
	return merged
}

// sweepOwners removes the owners that have left the cache or have expired. The caller must hold t.mu.
func (c *cache) sweepOwners(t *ownerTable, minute uint32) {
	kept := map[uint64]owner{} // Maps do not shrink.
	for stored, o := range t.owners {
		s := &c.shards[o.key.shard()]
		s.mu.RLock()
		if e := c.find(o.key); e != nil && !e.expired(minute, tenantcache.UnseenMinutes) {
			kept[stored] = o
		}
		s.mu.RUnlock()
	}
	c.bytes.Add(int64(len(kept)-len(t.owners)) * ownerBytes)
	t.owners, t.sweepAt = kept, max(minOwnerSweep, 2*len(kept))
}

// evictOwners removes the owners whose cache entries were evicted.
func (c *cache) evictOwners(minute uint32) {
	for i := range c.owners {
		t := &c.owners[i]
		t.mu.Lock()
		if len(t.owners) > 0 {
			c.sweepOwners(t, minute)
		}
		t.mu.Unlock()
	}
}

// close returns the table's memory to the account.
func (t *ownerTable) close(account *tenantcache.Account) {
	t.mu.Lock()
	defer t.mu.Unlock()
	account.Add(-int64(len(t.owners)) * ownerBytes)
	t.owners, t.closed = nil, true
}

// setDisplaced sets or clears the mark of a series, if it is cached.
func (c *cache) setDisplaced(k key, displaced bool) {
	s := &c.shards[k.shard()]
	s.mu.RLock()
	defer s.mu.RUnlock()
	switch e := c.find(k); {
	case e == nil:
	case displaced:
		e.seen.Or(seenDisplaced)
	default:
		e.seen.And(^uint32(seenDisplaced))
	}
}

// findMerges warns if a new or displaced series of the pushed batch b shares its stored series with another. The
// series must already be in c. The "series" callback maps an index in b.Series to an index in the request.
func (fw *forwarder) findMerges(c *cache, b *ingesterapi.Batch, series func(int) int) {
	if !fw.labeler.changesLabels() {
		return
	}
	limits := fw.labelLimits()
	for j := range b.Series {
		i, stored := series(j), b.Series[j].Labels
		_, displaced := slices.BinarySearch(fw.resolver.displaced, int32(i))
		from, to := valueRange(b, j)
		if from > to || stored.IsEmpty() && !displaced {
			continue
		}
		if stored.IsEmpty() {
			s, err := fw.labeler.prepareSeries(i, limits)
			if err != nil || fw.canceled() != nil { // The samples are stored, and the marks stay for the next request.
				return
			}
			stored = labels.New(s.labels...)
		}

		next := owner{key: fw.resolver.keys[i], from: from, to: to, received: fw.receivedHash(i), contested: displaced}
		if !stored.IsEmpty() && c.claim(stored.Hash(), next, fw.minute) {
			fw.Warn(ingesterapi.WarningMergedStreams, func() string {
				return "metric_relabel_configs must keep a label that distinguishes " + fw.labeler.describe(i) +
					" from other series, because several are stored as " + shorten(stored.String(), maxExample/2)
			})
		}
	}
}

// receivedHash returns owner.received for series i, whose labels must be valid.
func (fw *forwarder) receivedHash(i int) uint32 {
	ls, _ := fw.labeler.parseLabels(fw.Labels[i])
	isReplica := fw.resolver.batchOf(i) != nil
	var sum uint64
	for _, l := range ls {
		if l.Value != "" && (!isReplica || l.Name != fw.labeler.haLabels.replicaLabel) {
			sum += maphash.Comparable(fw.d.hasher.labels[0], l)
		}
	}
	return uint32(sum)
}

// valueRange returns the first and last timestamp of series j, or from > to if it has no value. It ignores stale
// markers, because a series often ends in the scrape in which its successor begins.
func valueRange(b *ingesterapi.Batch, j int) (from, to int64) {
	from, to = math.MaxInt64, math.MinInt64
	floats, histograms, _ := b.Start(j)
	for _, s := range b.Floats[floats:b.Series[j].FloatsEnd] {
		if !value.IsStaleNaN(s.V) {
			from, to = min(from, s.T), max(to, s.T)
		}
	}
	for _, s := range b.Histograms[histograms:b.Series[j].HistogramsEnd] {
		if s.H != nil && !value.IsStaleNaN(s.H.Sum) || s.FH != nil && !value.IsStaleNaN(s.FH.Sum) {
			from, to = min(from, s.T), max(to, s.T)
		}
	}
	return from, to
}
