package distributor

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// labeler turns the received labels of a payload's series into stored labels.
type labeler struct {
	*payload

	rules      seriesRules
	relabeling relabelState
	haLabels   haLabels

	parsed  []labels.Label // see parseLabels
	builder labels.ScratchBuilder
}

// reset clears lb and keeps its buffers.
func (lb *labeler) reset() {
	clear(lb.parsed[:cap(lb.parsed)])
	lb.builder.Reset()
	*lb = labeler{parsed: lb.parsed, builder: lb.builder}
}

// parseLabels decodes the labels of one series or exemplar. The argument s locates them in the
// request body. The labels are neither sorted nor validated. Their strings point into the request
// body, and the returned slice is valid until the next call.
func (lb *labeler) parseLabels(s remotewrite.Span) (ls []labels.Label, err error) {
	if lb.format == format2 {
		ls, err = remotewrite.AppendLabels2(lb.parsed[:0], &lb.Request, s)
	} else {
		ls, err = remotewrite.AppendLabels1(lb.parsed[:0], &lb.Request, s)
	}
	lb.parsed = ls[:0]
	return ls, err
}

// labelValue returns the value of a label in a list that need not be sorted, or "".
func labelValue(ls []labels.Label, name string) string {
	if i := slices.IndexFunc(ls, func(l labels.Label) bool { return l.Name == name }); i >= 0 {
		return ls[i].Value
	}
	return ""
}

// preparedSeries is the result of applying a tenant's limits to the labels of a series.
type preparedSeries struct {
	// labels is valid until the next call of parseLabels. It is nil if the series is dropped or invalid.
	labels  []labels.Label
	source  hapair.Source
	dropped bool
	invalid *violation
}

// prepareSeries parses the labels of series i, and passes them to prepareLabels.
func (lb *labeler) prepareSeries(i int, limits labelLimits) (preparedSeries, error) {
	ls, err := lb.parseLabels(lb.Labels[i])
	if err == nil {
		return lb.prepareLabels(ls, limits)
	}
	if errors.Is(err, remotewrite.ErrTooManyLabels) {
		return preparedSeries{invalid: &violation{ingesterapi.ReasonTooManyLabels, err.Error()}}, nil
	}
	if _, ok := errors.AsType[*remotewrite.BadRefError](err); ok {
		return preparedSeries{invalid: &violation{reasonBadReference, err.Error()}}, nil
	}
	return preparedSeries{}, lb.decodeError(err)
}

// prepareLabels turns the received labels of a series into its stored labels. It overwrites ls.
//
// The HA labels are read first, so that relabeling cannot disable deduplication. Validation runs late, so that a
// dropped series or label causes no rejection. A dropped series takes no part in the election of a leader.
func (lb *labeler) prepareLabels(ls []labels.Label, limits labelLimits) (preparedSeries, error) {
	source := lb.haLabels.sourceOf(ls)
	s, err := lb.relabel(ls, limits)
	if err != nil || s.dropped || s.invalid != nil {
		return s, err
	}
	if lb.rules.drop != nil && lb.rules.drop.DropsSeries(s.labels) {
		return preparedSeries{dropped: true}, nil
	}

	ls, p := checkLabels(s.labels, limits)
	if p != nil && len(lb.rules.relabeling) > 0 {
		p.text = "after metric_relabel_configs: " + p.text
	}
	if p == nil && source.Replica != "" {
		p = lb.haLabels.checkSource(source)
		ls = slices.DeleteFunc(ls, func(l labels.Label) bool { return l.Name == lb.haLabels.replicaLabel })
	}
	if p != nil {
		return preparedSeries{invalid: p}, nil
	}
	return preparedSeries{labels: ls, source: source}, nil
}

// build copies ls into a label set that shares no memory with the request body.
//
// It returns an error if the request's labels together exceed the maximum request size. The check
// is needed because remote write 2.0 can reference a string any number of times, so a small body
// can expand to very large labels.
func (lb *labeler) build(ls []labels.Label) (labels.Labels, error) {
	lb.builder.Reset()
	n := 0
	for _, l := range ls {
		n += len(l.Name) + len(l.Value) + 4
		lb.builder.Add(l.Name, l.Value)
	}

	if lb.builtBytes += n; lb.builtBytes > lb.maxBytes {
		return labels.Labels{}, lb.tooLarge(fmt.Sprintf("labels have at least %d bytes", lb.builtBytes))
	}
	if err := lb.Charge(n); err != nil {
		return labels.Labels{}, err
	}
	return lb.builder.Labels(), nil
}

// describe formats the labels of series i for an error message. Long names and values are
// truncated.
func (lb *labeler) describe(i int) string {
	ls, err := lb.parseLabels(lb.Labels[i])
	if err != nil {
		return "series with undecodable labels"
	}

	var list []string
	for _, l := range ls[:min(len(ls), maxExample/2)] { // Further labels would be cut off.
		name := l.Name
		if !model.LegacyValidation.IsValidLabelName(name) || len(name) > maxQuotedBytes {
			name = quote(name)
		}
		list = append(list, name+"="+quote(l.Value))
	}
	return shorten("{"+strings.Join(list, ", ")+"}", maxExample/2)
}

// haLabels holds the names of the labels that identify an HA replica. They are "" if the request is not
// deduplicated.
type haLabels struct{ clusterLabel, replicaLabel string }

// sourceOf returns the HA replica that has sent a series, or the zero Source unless the series has both HA labels.
// The names point into the request body.
func (s haLabels) sourceOf(ls []labels.Label) hapair.Source {
	if replica := labelValue(ls, s.replicaLabel); replica != "" {
		if cluster := labelValue(ls, s.clusterLabel); cluster != "" {
			return hapair.Source{Cluster: cluster, Replica: replica}
		}
	}
	return hapair.Source{}
}

// checkSource validates the HA labels. Relabeling may have removed them from the labels that checkLabels sees.
func (s haLabels) checkSource(source hapair.Source) *violation {
	ls := []labels.Label{{Name: s.clusterLabel, Value: source.Cluster}, {Name: s.replicaLabel, Value: source.Replica}}
	for _, l := range ls {
		if len(l.Value) > hapair.MaxNameBytes {
			return newViolation(ingesterapi.ReasonLabelValueTooLong,
				"value %s of label %s has %d bytes, the limit for the labels of an HA pair is %d",
				quote(l.Value), quote(l.Name), len(l.Value), hapair.MaxNameBytes)
		}
		if p := checkLabel(l); p != nil {
			return p
		}
	}
	return nil
}
