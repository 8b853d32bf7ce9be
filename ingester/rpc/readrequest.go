package rpc

import (
	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// Method names of the ingester read service.
const (
	methodPlan        = "Plan"
	methodSelect      = "Select"
	methodLabelValues = "LabelValues"
	methodLabelNames  = "LabelNames"
	methodExemplars   = "Exemplars"
	methodMetadata    = "Metadata"
	methodHeadStats   = "HeadStats"
	methodUserStats   = "UserStats"
	methodCardinality = "Cardinality"
	methodTenants     = "Tenants"
)

// readRequest holds the arguments of a read call to an ingester. The tenant ID is sent in the gRPC
// metadata.
type readRequest struct {
	Pinned ingesterapi.PinnedManifest `json:"pinned"`
	// MinTime and MaxTime are both inclusive, in milliseconds since the Unix epoch.
	MinTime int64 `json:"min_time,omitempty"`
	MaxTime int64 `json:"max_time,omitempty"`
	// Matchers has a single set of matchers, except in an exemplar query, which selects the union
	// of several sets.
	Matchers    [][]ingesterapi.Matcher `json:"matchers,omitempty"`
	SelectHints *storage.SelectHints    `json:"select_hints,omitempty"`
	LabelHints  *storage.LabelHints     `json:"label_hints,omitempty"`
	// Digest applies only to Select, and only the binary encoding has it.
	Digest ingesterapi.DigestRequest `json:"-"`
	// Name is the label name for LabelValues, or the metric family for Metadata.
	Name []byte `json:"name,omitempty"`
	// Names are the label names for Cardinality.
	Names []string `json:"names,omitempty"`
	// Limit is the maximum length of each list of statistics.
	Limit int `json:"limit,omitempty"`
}

func newReadRequest(pinned ingesterapi.PinnedManifest, mint, maxt int64, sets ...[]*labels.Matcher) *readRequest {
	r := &readRequest{Pinned: pinned, MinTime: mint, MaxTime: maxt}
	for _, set := range sets {
		r.Matchers = append(r.Matchers, ingesterapi.Matchers(set))
	}
	return r
}

// matchers parses the request's sets of label matchers. For convenience, it also returns the first
// set separately, because most types of read request have only one set.
func (r *readRequest) matchers() (sets [][]*labels.Matcher, first []*labels.Matcher, err error) {
	for _, set := range r.Matchers {
		matchers, err := ingesterapi.ParseMatchers(set)
		if err != nil {
			return nil, nil, errkind.Wrap(errkind.Invalid, err)
		}
		sets = append(sets, matchers)
	}
	if len(sets) > 0 {
		first = sets[0]
	}
	return sets, first, nil
}

// exemplarSeries is the wire form of an exemplar.QueryResult. It is needed because labels.Labels
// has no exported fields to encode.
type exemplarSeries struct {
	Labels    []labels.Label
	Exemplars []wireExemplar
}

type wireExemplar struct {
	Labels []labels.Label
	Value  float64
	Ts     int64
	HasTs  bool
}

func exemplarsToWire(found []exemplar.QueryResult) []exemplarSeries {
	out := make([]exemplarSeries, len(found))
	for i, r := range found {
		out[i].Labels = labelList(r.SeriesLabels)
		for _, e := range r.Exemplars {
			out[i].Exemplars = append(out[i].Exemplars, wireExemplar{labelList(e.Labels), e.Value, e.Ts, e.HasTs})
		}
	}
	return out
}

func exemplarsFromWire(found []exemplarSeries) []exemplar.QueryResult {
	out := make([]exemplar.QueryResult, len(found))
	for i, r := range found {
		out[i].SeriesLabels = labels.New(r.Labels...)
		for _, e := range r.Exemplars {
			out[i].Exemplars = append(out[i].Exemplars,
				exemplar.Exemplar{Labels: labels.New(e.Labels...), Value: e.Value, Ts: e.Ts, HasTs: e.HasTs})
		}
	}
	return out
}

func labelList(lset labels.Labels) (list []labels.Label) {
	lset.Range(func(l labels.Label) { list = append(list, l) })
	return list
}
