package replication

import (
	"time"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/ingesterpb"
)

const (
	// fullSubrequest is from how many bytes on a subrequest takes no more series: small beside what may be on its way, large
	// enough that what it costs by itself is nothing. Encoded it is smaller, and ingesterpb.MaxSectionBytes larger.
	fullSubrequest = 4 << 20
	// maxPooledFloats is above which a subrequest's memory is left to the garbage collector.
	maxPooledFloats = 16 << 10
	// Bytes that a series and a float take in a subrequest.
	seriesBytes, floatBytes = 52, 24
)

// subrequest is what one member gets of a push. Its batch shares no slice with that of the push, for it outlives the push
// when the member is late.
type subrequest struct {
	push      *push
	to        *member
	batch     ingesterpb.Batch
	items     []int32   // of the tracker: first those of the batch's series in order, then those of metadata
	tsdbEpoch tsdbEpoch // the member's TSDB to which the references belong
	labelled  bool      // a series goes with labels
	bytes     int64

	inflight bool // sent, and not answered
	attempts int
	retryAt  time.Time // of the next try, once it failed
	err      error

	done func(*ingesterpb.PushResult, error) // answer, bound once
}

// subrequestFor returns the subrequest that is being written for a member. The caller holds the cache's lock.
func (p *push) subrequestFor(number uint32) *subrequest {
	if s := p.writing[number]; s != nil && s.bytes < fullSubrequest {
		return s
	}
	s, _ := p.r.subrequests.Get().(*subrequest)
	if s == nil {
		s = &subrequest{}
		s.done = s.answer
	}
	s.push, s.to = p, p.placement.snapshot.members[number]
	s.tsdbEpoch = p.cache.tsdbEpochOf(s.to)
	s.batch.TSDBEpoch, s.batch.InOrderOnly = s.tsdbEpoch.epoch, p.b.InOrderOnly
	p.writing[number] = s
	p.subrequests = append(p.subrequests, s)
	return s
}

// add adds the samples of item i of the batch b, by ref or, when that is 0, with lset. Hot.
func (s *subrequest) add(i int32, it *item, b *ingesterpb.Batch, ref uint64, lset labels.Labels) {
	s.items = append(s.items, i)
	s.bytes += seriesBytes + floatBytes*int64(it.floatsEnd-it.floats)
	if ref == 0 {
		s.labelled = true
		s.bytes += int64(lset.ByteSize())
	} else {
		lset = labels.EmptyLabels()
	}
	for n := it.histograms; n < it.histogramsEnd; n++ {
		s.bytes += int64(b.Histograms[n].Bytes())
	}
	for n := it.exemplars; n < it.exemplarsEnd; n++ {
		s.bytes += floatBytes + int64(b.Exemplars[n].Labels.ByteSize())
	}
	s.batch.Add(ref, lset, b.Floats[it.floats:it.floatsEnd], b.Histograms[it.histograms:it.histogramsEnd],
		b.Exemplars[it.exemplars:it.exemplarsEnd])
}

// send sends the subrequest. The caller holds no lock. Afterwards the batch is the member's until answer is called.
func (s *subrequest) send() {
	r, p := s.push.r, s.push
	s.to.sends.Inc()
	total, owed := r.inflight.Add(s.bytes), s.to.inflight.Add(s.bytes)
	// Once half of the memory is in use, those that owe more than others get nothing until they have caught up.
	if total > r.cfg.MaxInflightBytes/2 && owed > s.bytes && owed*int64(len(p.placement.snapshot.numbers)) > total {
		s.answer(nil, unavailable(errBehind))
		return
	}
	s.to.peer.Send(p.ctx, p.id, &s.batch, s.done)
}

// answer takes the verdict on the subrequest.
func (s *subrequest) answer(res *ingesterpb.PushResult, err error) {
	p, r := s.push, s.push.r
	r.inflight.Add(-s.bytes)
	s.to.inflight.Add(-s.bytes)
	if err == nil {
		if err = res.Check(&s.batch); err != nil {
			r.metrics.unaccounted.Inc()
			err = unavailable(err)
		}
	}
	if err == nil {
		err = r.checkForgotten(p.placement.snapshot.ring, res.Forgotten)
	}
	if err == nil {
		p.cache.learn(s, res)
	} else {
		s.to.fails.Inc()
	}
	p.mu.Lock()
	s.inflight = false
	if p.over {
		r.metrics.countLate(res, err)
		s.release()
	} else {
		p.answered(s, res, err)
	}
	p.mu.Unlock()
	p.leave()
}

// release gives the subrequest back. Nothing of it may be used any more.
func (s *subrequest) release() {
	r := s.push.r
	if cap(s.batch.Floats) > maxPooledFloats || cap(s.batch.Series) > maxPooledFloats {
		return
	}
	if !s.labelled {
		s.batch.Series = s.batch.Series[:0] // which saves Reset from clearing them: they hold no labels
	}
	s.batch.Reset()
	*s = subrequest{batch: s.batch, items: s.items[:0], done: s.done}
	r.subrequests.Put(s)
}

const (
	// prefetchBlock is how many series are looked up at a time, so that the memory's latency is met once.
	prefetchBlock = 16
	// maxItemFloats, maxItemHistograms and maxItemExemplars bound an item, so that a subrequest can be bounded.
	maxItemFloats     = 16 << 10
	maxItemHistograms = 64
	maxItemExemplars  = 4 << 10
)

// route writes the subrequest of each member, or several when it gets much. Series whose handles are not known are stale.
func (p *push) route() error {
	r := p.r
	v := r.snapshot()
	p.cache = r.caches.Get(p.id, p.minute)
	p.placement = p.cache.placementFor(v, r.limits.IngestionTenantShardSize(p.id))
	if n := len(v.members); len(p.writing) < n {
		p.writing = append(p.writing, make([]*subrequest, n-len(p.writing))...)
	}
	p.routeKnown()
	if len(p.unplaced) > 0 {
		if err := p.routeUnplaced(); err != nil {
			return err
		}
		if evicted := r.caches.KeepBudget(p.minute); evicted > 0 {
			r.metrics.evictions.Add(float64(evicted))
		}
	}
	return p.routeMetadata()
}

// routeKnown writes the series that the cache can place at once, under a lock that pushes share. Hot.
func (p *push) routeKnown() {
	t := p.cache
	t.mu.RLock()
	defer t.mu.RUnlock()
	p.cacheEpoch = t.epoch
	known := p.b.TSDBEpoch == t.epoch
	series := p.b.Series
	for from := 0; from < len(series); from += prefetchBlock {
		to := min(from+prefetchBlock, len(series))
		for i := from; i < to; i++ {
			h := handle(series[i].Ref)
			p.handles = append(p.handles, h)
			p.prefetched += t.prefetch(h)
		}
		for i := int32(from); i < int32(to); i++ {
			if series[i].Ref == 0 {
				p.unplaced = append(p.unplaced, i)
				continue
			}
			var e *entry
			var replicas []replica
			if known {
				e, replicas = t.find(p.handles[i])
			}
			switch {
			case e == nil:
				p.tracker.stale = append(p.tracker.stale, i)
			case e.placementEpoch != p.placement.epoch:
				p.unplaced = append(p.unplaced, i)
			default:
				if e.seen.Load() != p.minute {
					e.seen.Store(p.minute)
				}
				p.add(i, replicas[:e.replicas], e.labels)
			}
		}
	}
}

// routeUnplaced writes the other series, after it has placed them.
func (p *push) routeUnplaced() error {
	t := p.cache
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, i := range p.unplaced {
		s := &p.b.Series[i]
		if s.Ref == 0 {
			p.handles[i] = t.add(s.Labels, p.minute, p.placement)
		}
		e, replicas := t.find(p.handles[i])
		switch {
		case t.epoch != p.cacheEpoch || e == nil && s.Ref == 0:
			return errAgain // The cache was emptied or closed: handles that were found before may name other series by now.
		case e == nil: // evicted meanwhile
			p.tracker.stale = append(p.tracker.stale, i)
			continue
		}
		if err := t.placeEntry(e, replicas, p.placement); err != nil {
			return err
		}
		p.add(i, replicas[:e.replicas], e.labels)
	}
	return nil
}

// add adds series i to the subrequests of its replicas, in items of a bounded size. The caller holds the cache's lock.
func (p *push) add(i int32, replicas []replica, lset labels.Labels) {
	s := &p.b.Series[i]
	f, h, x := p.b.Start(int(i))
	it := item{series: i, replicas: uint8(len(replicas)), floatsEnd: int32(f), histogramsEnd: int32(h), exemplarsEnd: int32(x)}
	for first := true; first || int(it.floatsEnd) < s.FloatsEnd || int(it.histogramsEnd) < s.HistogramsEnd ||
		int(it.exemplarsEnd) < s.ExemplarsEnd; first = false {
		it.floats, it.histograms, it.exemplars = it.floatsEnd, it.histogramsEnd, it.exemplarsEnd
		it.floatsEnd = min(int32(s.FloatsEnd), it.floats+maxItemFloats)
		it.histogramsEnd = min(int32(s.HistogramsEnd), it.histograms+maxItemHistograms)
		it.exemplarsEnd = min(int32(s.ExemplarsEnd), it.exemplars+maxItemExemplars)
		n := int32(len(p.tracker.items))
		p.tracker.items = append(p.tracker.items, it)
		for k := range replicas {
			at := &replicas[k]
			to := p.subrequestFor(at.member)
			ref := at.ref
			// A series that came with labels goes on with them: one of its replicas may just have said that it does not know it.
			if s.Ref == 0 || at.shortTSDBEpoch != to.tsdbEpoch.short || to.tsdbEpoch.epoch == 0 {
				ref = 0
			}
			to.add(n, &it, p.b, ref, lset)
		}
	}
}

// routeMetadata gives the metadata of each family to the replicas of one partition, which its name decides: one member in
// each zone then, so that whoever reads as many zones in full as for samples finds it. It is best effort, as metadata is.
func (p *push) routeMetadata() error {
	if len(p.b.Metadata) == 0 {
		return nil
	}
	p.cache.mu.RLock()
	defer p.cache.mu.RUnlock()
	var numbers [maxReplicas]uint32
	for m := range p.b.Metadata {
		meta := p.b.Metadata[m]
		found, err := p.placement.replicas(numbers[:0], p.placement.ring.Partition(hashOf(meta.Family)))
		if err != nil {
			return err
		}
		i := int32(len(p.tracker.items))
		p.tracker.items = append(p.tracker.items, item{series: ^int32(m), replicas: uint8(len(found))})
		for _, n := range found {
			s := p.subrequestFor(n)
			s.items = append(s.items, i)
			s.bytes += int64(seriesBytes + len(meta.Family) + len(meta.Help) + len(meta.Unit))
			s.batch.Metadata = append(s.batch.Metadata, meta)
		}
	}
	return nil
}

// hashOf is FNV-1a: all distributors have to find the same place for a family.
func hashOf(family string) uint64 {
	h := uint64(14695981039346656037)
	for i := range len(family) {
		h = (h ^ uint64(family[i])) * 1099511628211
	}
	return h
}
