package pushgateway

import (
	"hash/maphash"
	"math"
	"slices"

	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// minPartBytes is the memory that a repetition may use even if the tenant's account is exhausted.
const minPartBytes = 256 << 10

// part is the collector of a repetition. Pushed values were acknowledged, so a lack of memory must not
// end them. If they do not fit into the tenant's account, the repetition reads and writes them in parts.
//
// A part is a range of keys. The upper half of a key is a hash of the group, and the lower half is a hash
// of the series. The push time has the last key of its group, so that it expires after the other series.
type part struct {
	available func() int64
	charge    memaccount.Charge
	seed      maphash.Seed

	first, last uint64 // inclusive
	samples     []sample
	buf         []byte
}

// newPart returns a part with all keys. The caller must call reset to release its memory.
func newPart(accounts *memaccount.Accounts, tenantID string) *part {
	return &part{
		available: func() int64 { return accounts.Available(tenantID, memaccount.Pushgateway) },
		charge:    accounts.NewCharge(tenantID, memaccount.Pushgateway),
		seed:      maphash.MakeSeed(), last: math.MaxUint64,
	}
}

// next moves p to the remaining keys, and reports whether there are any.
func (p *part) next() bool {
	p.first, p.last = p.last+1, math.MaxUint64
	return p.first != 0
}

func (p *part) reset() {
	p.samples = nil
	p.charge.Release()
}

// add halves the range of keys until s either fits or lies outside of the range.
func (p *part) add(s sample) error {
	for !p.unneeded(s) {
		bytes := p.charge.Bytes() + repeatedBytes(s)
		switch {
		case bytes <= minPartBytes || repeatedBytes(s) <= p.available():
			p.charge.Force(bytes)
		case p.first < p.last:
			p.halve()
			continue
		default: // The group has very many push times, which only remote write can cause.
			if err := p.charge.Resize(bytes); err != nil {
				return err
			}
		}
		p.samples = append(p.samples, s)
		break
	}
	return nil
}

// repeatedBytes estimates the memory of a sample and of its copy in the result of repetition.
func repeatedBytes(s sample) int64 { return sampleBytes(s) + seriesBytes }

func (p *part) halve() {
	p.last = p.first + (p.last-p.first)/2
	p.samples = slices.DeleteFunc(p.samples, p.unneeded)
	var bytes int64
	for _, s := range p.samples {
		bytes += repeatedBytes(s)
	}
	p.charge.Force(bytes)
}

// excludes reports whether another part writes s.
func (p *part) excludes(s sample) bool {
	key := p.key(s)
	return key < p.first || key > p.last
}

// unneeded is like excludes, but a part needs the push time of each group that it overlaps.
func (p *part) unneeded(s sample) bool {
	if nameOf(s) != pushTimeMetric {
		return p.excludes(s)
	}
	key := p.key(s)
	return key < p.first || key > p.last|math.MaxUint32
}

func (p *part) key(s sample) uint64 {
	key := maphash.String(p.seed, s.Labels.Get(groupLabel)) << 32
	if nameOf(s) == pushTimeMetric {
		return key | math.MaxUint32
	}
	p.buf = s.Labels.Bytes(p.buf)
	return key | maphash.Bytes(p.seed, p.buf)>>32
}
