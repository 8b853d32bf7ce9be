package templates

import (
	"iter"
	"maps"
	"strings"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
)

const (
	// treeBytes is the memory of an empty parsed template. actionByteCost is the most that one byte
	// of an action adds.
	treeBytes      = 4 << 10
	actionByteCost = 150
	// entryBytes is the memory of an entry in outputs, without its text.
	entryBytes = 48
)

// Memory approves the allocations of one rule evaluation in advance. Its errors fail the evaluation.
// They never become the text of a template, because a label must not depend on the load.
type Memory interface {
	// Hold reserves a total of n bytes for the expansion of templates.
	Hold(n int64) error
	// Admit reserves the memory of the alerts, which are pairs of labels and annotations.
	Admit(alerts iter.Seq2[labels.Labels, labels.Labels]) error
}

// memoryMeter adds up the memory that the templates of one rule evaluation hold.
type memoryMeter struct {
	memory         Memory
	used, reserved int64
	err            error // the first error of memory
}

// add counts n more bytes. It reserves them in steps, because a reservation takes a shared lock.
func (m *memoryMeter) add(n int) error {
	const step = 32 << 10
	if m.used += int64(n); m.used > m.reserved && m.err == nil {
		m.reserved = m.used + step
		m.err = m.memory.Hold(m.reserved)
	}
	return m.err
}

// parsedBytes returns an upper bound for the memory of the parsed template.
func (p *meteredTemplate) parsedBytes() int {
	_, actions, _ := strings.Cut(p.text, "{{")
	return treeBytes + 2*(len(p.name)+len(p.text)) + actionByteCost*(strings.LastIndex(actions, "}}")+1)
}

// alerts yields the labels and annotations that Prometheus will build from the outputs.
func (r *ruleTemplates) alerts(vector promql.Vector, out outputs) iter.Seq2[labels.Labels, labels.Labels] {
	return func(yield func(lset, annotations labels.Labels) bool) {
		b, annotations := labels.NewBuilder(labels.EmptyLabels()), labels.NewScratchBuilder(0)
		for i, sample := range vector {
			b.Reset(sample.Metric)
			b.Del(model.MetricNameLabel)
			r.plainLabels.Range(func(l labels.Label) { b.Set(l.Name, l.Value) })
			for _, p := range r.labels {
				b.Set(p.field, out.texts[p.key][i])
			}
			b.Set(labels.AlertName, r.alert)

			annotations.Reset()
			r.plainAnnotations.Range(func(l labels.Label) { annotations.Add(l.Name, l.Value) })
			for _, p := range r.annotations {
				annotations.Add(p.field, out.texts[p.key][i])
			}
			annotations.Sort()
			if !yield(b.Labels(), annotations.Labels()) {
				return
			}
		}
	}
}

// plainTexts returns the labels or annotations that are not metered.
func plainTexts(all map[string]string, metered []*meteredTemplate) labels.Labels {
	plain := maps.Clone(all)
	for _, p := range metered {
		delete(plain, p.field)
	}
	return labels.FromMap(plain)
}
