// Package ledger records what a test has written and deleted, and determines what queries must return. It
// shares no code with the storage.
//
// A query must return an acknowledged sample exactly once, unless a later deletion covers it. It may return
// a sample whose write had no clear outcome at most once. It must return nothing else.
package ledger

import (
	"errors"
	"fmt"
	"slices"
	"sync"
)

// Ledger holds samples of type S, which the test defines. Two values of S must be equal if they have the same
// series, time and value. The zero value is an empty ledger. It is safe for concurrent use.
type Ledger[S comparable] struct {
	mu        sync.Mutex
	position  map[S]int // of each sample in acked, or unacknowledged
	acked     []entry[S]
	deletions []Deletion[S]
}

const unacknowledged = -1

// ErrMissing means that a result lacks acknowledged samples.
var ErrMissing = errors.New("acknowledged samples are missing")

type entry[S any] struct {
	sample        S
	firstDeletion int // index of the first deletion that can hide the sample
}

// Deletion is a request that hides samples. After the request is canceled, it must cover no sample.
type Deletion[S any] interface{ Covers(S) bool }

// Send records samples that are about to be written.
func (l *Ledger[S]) Send(samples ...S) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.position == nil {
		l.position = map[S]int{}
	}
	for _, s := range samples {
		if _, known := l.position[s]; !known {
			l.position[s] = unacknowledged
		}
	}
}

// Acknowledge records samples that the server has accepted. Earlier deletions do not hide them.
func (l *Ledger[S]) Acknowledge(samples ...S) { l.add(samples, true) }

// AcknowledgeLate is like Acknowledge, for samples that were written before all deletions.
func (l *Ledger[S]) AcknowledgeLate(samples ...S) { l.add(samples, false) }

func (l *Ledger[S]) add(samples []S, afterDeletions bool) {
	l.Send(samples...)
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range samples {
		if l.position[s] == unacknowledged {
			l.position[s] = len(l.acked)
			l.acked = append(l.acked, entry[S]{sample: s})
		}
		if afterDeletions {
			l.acked[l.position[s]].firstDeletion = len(l.deletions)
		}
	}
}

// Delete records a deletion that the server has accepted.
func (l *Ledger[S]) Delete(d Deletion[S]) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.deletions = append(l.deletions, d)
}

// Required returns the samples that a query must return if it starts after this call, in the order of their
// first acknowledgment. If selected is not nil, it must be true for the samples that the query reads.
func (l *Ledger[S]) Required(selected func(S) bool) (samples []S) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range l.acked {
		if (selected == nil || selected(e.sample)) && !l.isDeleted(e) {
			samples = append(samples, e.sample)
		}
	}
	return samples
}

func (l *Ledger[S]) isDeleted(e entry[S]) bool {
	return slices.ContainsFunc(l.deletions[e.firstDeletion:], func(d Deletion[S]) bool { return d.Covers(e.sample) })
}

// Check returns an error if a query result breaks the rules of the ledger. required is the result of a call
// of Required from before the query.
func (l *Ledger[S]) Check(result, required []S) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	found := make(map[S]bool, len(result))
	for _, s := range result {
		switch position, sent := l.position[s]; {
		case !sent:
			return fmt.Errorf("the sample %+v was never sent", s)
		case found[s]:
			return fmt.Errorf("the sample %+v is returned twice", s)
		case position != unacknowledged && l.isDeleted(l.acked[position]):
			return fmt.Errorf("the sample %+v was deleted", s)
		}
		found[s] = true
	}

	missing := slices.DeleteFunc(slices.Clone(required), func(s S) bool { return found[s] })
	if len(missing) > 0 {
		return fmt.Errorf("%d of %d %w, such as %+v", len(missing), len(required), ErrMissing, missing[0])
	}
	return nil
}
