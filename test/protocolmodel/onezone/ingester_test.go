package onezone

import (
	"fmt"
	"math"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/ingester/head/samplesums"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// set is a set of samples.
type set uint8

const (
	x1    set = 1 << iota // series x in interval 0
	x2                    // conflicts with x1
	y                     // like x1, in another series
	later                 // series x in interval 1, which is after the cut

	beforeCut = x1 | x2 | y
)

var samples = []struct {
	set
	ref storage.SeriesRef
	samplesums.Sample
}{
	{x1, 1, samplesums.Sample{V: 1}},
	{x2, 1, samplesums.Sample{V: 2}},
	{y, 2, samplesums.Sample{V: 1}},
	{later, 1, samplesums.Sample{T: ingesterapi.StoredFrom(1), V: 1}},
}

// ingester is the TSDB of one tenant.
type ingester struct {
	disabled safeguard
	random   uint64

	life uint64 // 0 before the first write
	sums *samplesums.Recorder
	// stored is visible to queries. acknowledged is synced. listed is in the manifest of the query.
	stored, acknowledged, listed set
}

type step struct {
	name string
	run  func(*ingester)
	// beforeQuery is true if the step has no effect on a query that has begun.
	beforeQuery bool
}

func allSteps() []step {
	steps := []step{{name: "reopen", run: (*ingester).reopen}, {"upload", (*ingester).upload, true}}
	for _, w := range []struct {
		name           string
		batch, dropped set
	}{
		{"x1", x1, 0},
		{"x2", x2, 0},
		{"y", y, 0},
		{"later", later, 0},
		{"x1 and y", x1 | y, 0},
		{"x1 and y, dropping y", x1 | y, y},
	} {
		steps = append(steps, step{name: "commit " + w.name, run: func(i *ingester) { i.commit(w.batch, w.dropped) }},
			step{name: "acknowledge " + w.name, run: func(i *ingester) {
				i.commit(w.batch, w.dropped)
				i.acknowledged = i.stored
			}})
	}
	return steps
}

// reopen loses the samples that were not synced.
func (i *ingester) reopen() {
	i.life++
	i.stored = i.acknowledged
	newest := int64(math.MinInt64)
	for _, s := range samples {
		if i.stored&s.set != 0 && i.disabled != replayedSumsAreUnknown {
			newest = max(newest, s.T)
		}
	}
	i.sums = samplesums.New(newest, i.labelsOf, func() uint64 { return i.random })
}

func (i *ingester) labelsOf(ref storage.SeriesRef) (labels.Labels, bool) {
	if i.disabled == sumsCoverLabels {
		ref = 0
	}
	return labels.FromStrings("series", fmt.Sprint(ref)), true
}

func (i *ingester) upload() { i.listed = i.acknowledged & beforeCut }

// commit appends a batch. The TSDB accepts the dropped samples and the duplicates, but does not store them.
func (i *ingester) commit(batch, dropped set) {
	if i.life == 0 {
		i.reopen()
	}
	i.sums.Begin(time.Time{})
	stored := 0
	for _, s := range samples {
		conflicts := s.set&(x1|x2) != 0 && i.stored&(x1|x2)&^s.set != 0
		if batch&s.set == 0 || conflicts {
			continue
		}
		if i.disabled == sumsCoverValues {
			s.V = 0
		}
		i.sums.Stage(s.ref, s.Sample)
		isNew := (i.stored|dropped)&s.set == 0
		if isNew {
			i.stored |= s.set
		}
		if isNew || i.disabled == commitCountsStoredSamples {
			stored++
		}
	}
	i.sums.Commit(stored)
}

// plan returns the response to a Plan call.
func (i *ingester) plan() ingesterapi.Coverage {
	held := ingesterapi.Coverage{Life: i.life, Stored: []ingesterapi.CommitCounts{}}
	if i.life != 0 {
		held.Sums = i.sums.Between(math.MinInt64, math.MaxInt64)
		held.Stored = []ingesterapi.CommitCounts{{From: 1}}
		if i.selected()&beforeCut != 0 {
			held.Stored[0].From = 0
		}
	}
	return held
}

// selected returns the response to a Select call. It omits all samples that it may omit.
func (i *ingester) selected() set { return i.stored &^ i.listed }
