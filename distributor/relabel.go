package distributor

import (
	"fmt"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/relabel"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/delta"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// seriesRules holds the limits that change or drop the series of a request. Their results are cached until the
// epoch of the tenant's limits changes.
type seriesRules struct {
	relabeling []*relabel.Config
	drop       *tenant.DropList // applies after relabeling; may be nil
}

// tenantLabel holds the tenant ID while the relabeling rules run, as in Mimir.
const tenantLabel = "__meta_tenant_id"

// Rules may remove the labels that exceed the tenant's limits, so their input has more generous limits.
const (
	maxRelabelInputNames = 256
	maxRelabelInputBytes = 1 << 20
)

// The operator chooses the number of rules, but the client chooses the length of their input. A request is
// therefore charged for the bytes that a rule reads beyond those of an ordinary series.
const (
	freeSourceBytes = 128     // of the values that a rule reads
	freeNameBytes   = 2 << 10 // of a rule that reads all label names
)

// A regular expression costs about a hundred times as much per byte as decoding, and remote write 2.0 can repeat
// one long symbol in every series. The charged bytes must therefore stay in proportion to the body.
const (
	baseReadBytes    = 4 << 20
	readsPerBodyByte = 2
)

// relabelState holds the state of metric_relabel_configs for one request.
type relabelState struct {
	keepLabel string // see Upload.KeepLabel
	builder   *labels.Builder
	readBytes int
}

// relabel applies the rules to the labels of a series. It overwrites ls. The result is neither sorted nor
// validated. An error means that the request is too expensive.
func (lb *labeler) relabel(ls []labels.Label, limits labelLimits) (preparedSeries, error) {
	s := &lb.relabeling
	if len(lb.rules.relabeling) == 0 {
		return preparedSeries{labels: ls}, nil
	}
	bytes := 0
	for _, l := range ls {
		bytes += len(l.Name) + len(l.Value)
	}
	if p := checkRelabelInput(len(ls), bytes, limits); p != nil {
		return preparedSeries{invalid: p}, nil
	}
	if err := lb.chargeRelabeling(bytes); err != nil {
		return preparedSeries{}, err
	}
	ls, p := sortPairs(ls, labelLimits{})
	if p != nil {
		return preparedSeries{invalid: p}, nil
	}

	received := labels.New(ls...)
	if s.builder == nil {
		s.builder = labels.NewBuilder(received)
	}
	b := s.builder
	b.Reset(received)
	b.Set(tenantLabel, lb.tenant.id)
	for _, rule := range lb.rules.relabeling {
		if err := lb.chargeRelabeling(excessInputBytes(rule, b)); err != nil {
			return preparedSeries{}, err
		}
		if !relabel.ProcessBuilder(b, rule) {
			return preparedSeries{dropped: true}, nil
		}
	}
	if !lb.changesLabels() { // findMerges would not notice the removal of a received tenantLabel.
		return preparedSeries{labels: ls}, nil
	}
	b.Del(tenantLabel)
	if delta.Is(received) { // Without the label, rate would be wrong.
		b.Set(delta.Label, delta.Value)
	}
	if s.keepLabel != "" {
		b.Set(s.keepLabel, received.Get(s.keepLabel))
	}

	// Builder.Labels would panic if a rule has produced a value above maxStringBytes.
	ls = ls[:0]
	b.Range(func(l labels.Label) { ls = append(ls, l) })
	return preparedSeries{labels: ls}, nil
}

// changesLabels reports whether a relabeling rule does more than keep or drop series.
func (lb *labeler) changesLabels() bool {
	return slices.ContainsFunc(lb.rules.relabeling, func(rule *relabel.Config) bool { return !tenant.IsFilter(rule) })
}

// checkRelabelInput limits the number of labels and their total bytes before relabeling.
func checkRelabelInput(names, bytes int, limits labelLimits) *violation {
	if limit := max(limits.names, maxRelabelInputNames); names > limit {
		return newViolation(ingesterapi.ReasonTooManyLabels,
			"series has %d labels before relabeling, the limit is %d", names, limit)
	}
	if limit := max(limits.bytes, maxRelabelInputBytes); bytes > limit {
		return newViolation(ingesterapi.ReasonLabelsTooLarge,
			"labels have %d bytes before relabeling, the limit is %d", bytes, limit)
	}
	return nil
}

// excessInputBytes returns the chargeable bytes that a rule will read from b.
func excessInputBytes(rule *relabel.Config, b *labels.Builder) int {
	bytes := 0
	if rule.Action == relabel.LabelDrop || rule.Action == relabel.LabelKeep || rule.Action == relabel.LabelMap {
		names := 0
		b.Range(func(l labels.Label) { names, bytes = names+1, bytes+len(l.Name) })
		return max(0, bytes+names*names/8-freeNameBytes) // Each change of a Builder scans the earlier changes.
	}
	for _, name := range rule.SourceLabels {
		bytes += len(b.Get(string(name)))
	}
	return max(0, bytes-freeSourceBytes)
}

// chargeRelabeling counts n bytes toward the size of the request, and thereby toward the rate limit.
func (lb *labeler) chargeRelabeling(n int) error {
	if lb.relabeling.readBytes += n; lb.relabeling.readBytes > lb.maxBytes {
		return lb.tooLarge(fmt.Sprintf("relabeling reads at least %d bytes", lb.relabeling.readBytes))
	}
	if limit := baseReadBytes + readsPerBodyByte*max(lb.decodedBytes, len(lb.Buf)); lb.relabeling.readBytes > limit {
		return errkind.New(errkind.TooLarge, "request too large: relabeling reads more than %d bytes of long labels; "+
			"send fewer series per request, or shorten the labels that metric_relabel_configs reads", limit)
	}
	return nil
}

// Stored returns the labels of a series after relabeling, and false if the tenant's limits drop the series on
// purpose. It returns lset for a series that is dropped or invalid. It must not be called after Convert returns.
func (in Input) Stored(lset labels.Labels) (_ labels.Labels, stored bool, _ error) {
	lb := in.labeler
	if lb == nil || len(lb.rules.relabeling) == 0 && lb.rules.drop == nil {
		return lset, true, nil
	}
	ls := lb.parsed[:0]
	lset.Range(func(l labels.Label) { ls = append(ls, l) })
	lb.parsed = ls[:0]

	s, err := lb.prepareLabels(ls, lb.labelLimits())
	if err != nil || s.dropped || s.invalid != nil {
		return lset, !s.dropped, err
	}
	return labels.New(s.labels...), true, lb.canceled()
}
