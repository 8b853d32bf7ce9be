package otlp

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"go.opentelemetry.io/collector/pdata/pcommon"
)

const (
	// digestSuffixBytes is the length of the suffix that ends a shortened value.
	digestSuffixBytes = len("...") + 16
	// textExpansion bounds the memory for formatting a list or map as JSON, as a multiple of valueBytes.
	textExpansion = 16
)

// trimResource removes the attributes that the tenant drops, and shortens values to the label limit.
// SDKs add resource attributes automatically, so a long value must not discard the resource. A shortened
// value ends with a digest, so that different values stay different.
func (c *conversion) trimResource(attributes pcommon.Map) error {
	attributes.RemoveIf(func(key string, _ pcommon.Value) bool {
		return slices.Contains(c.settings.droppedAttributes, key)
	})
	limit := c.settings.maxValueLength
	if limit < digestSuffixBytes || attributes.Len() > maxAttributes {
		return nil
	}

	for key, value := range attributes.All() {
		if value.Type() != pcommon.ValueTypeStr {
			if err := c.request.Charge(textExpansion * valueBytes(value)); err != nil {
				return err
			}
		}
		text := value.AsString()
		if len(text) <= limit {
			continue
		}
		if err := c.request.Charge(len(text) + limit); err != nil {
			return err
		}
		digest := sha256.Sum256([]byte(text))
		value.SetStr(fmt.Sprintf("%s...%x", strings.ToValidUTF8(text[:limit-digestSuffixBytes], ""), digest[:8]))
		if c.target.shortened == "" {
			c.target.shortened = fmt.Sprintf("resource attribute %.128q has %d bytes and was shortened, limit "+
				"max_label_value_length is %d; to omit it, set otlp_drop_resource_attributes", key, len(text), limit)
		}
	}
	return nil
}

// fitTargetInfo removes the labels for which the distributor would reject target_info, largest first.
// Joins on the other labels then still work.
func (c *conversion) fitTargetInfo(lset labels.Labels) labels.Labels {
	s := c.settings
	size := func(l labels.Label) int { return len(l.Name) + len(l.Value) }
	isValid := func(l labels.Label) bool {
		fits := len(l.Name) <= s.maxNameLength && len(l.Value) <= s.maxValueLength
		return fits && utf8.ValidString(l.Name) && utf8.ValidString(l.Value)
	}
	count, bytes, valid := 0, 0, true
	lset.Range(func(l labels.Label) { count, bytes, valid = count+1, bytes+size(l), valid && isValid(l) })
	if valid && count <= s.maxLabels && bytes <= s.maxLabelBytes {
		return lset
	}

	builder := labels.NewBuilder(lset)
	remove := func(l labels.Label) {
		builder.Del(l.Name)
		count, bytes = count-1, bytes-size(l)
		if c.target.omitted == "" {
			c.target.omitted = fmt.Sprintf("target_info lacks the label %.128q, which is not valid UTF-8 or exceeds "+
				"a max_label_ limit; to choose the omitted attributes, set otlp_drop_resource_attributes", l.Name)
		}
	}
	required := []string{model.MetricNameLabel, model.JobLabel, model.InstanceLabel, s.clusterLabel, s.replicaLabel}
	var optional []labels.Label
	lset.Range(func(l labels.Label) {
		switch {
		case slices.Contains(required, l.Name):
		case isValid(l):
			optional = append(optional, l)
		default:
			remove(l)
		}
	})
	slices.SortStableFunc(optional, func(a, b labels.Label) int { return size(b) - size(a) })
	for _, l := range optional {
		if count > s.maxLabels || bytes > s.maxLabelBytes {
			remove(l)
		}
	}
	return builder.Labels()
}

// promoteHALabels copies the HA labels from a resource to its points, like Prometheus' external labels.
// The cluster label is copied only to points with a replica label, because it is also an ordinary attribute.
func (c *conversion) promoteHALabels(resource pcommon.Map, points []point) error {
	s := c.settings
	clusterKey, cluster := s.findLabel(resource, s.clusterLabel)
	replicaKey, replica := s.findLabel(resource, s.replicaLabel)
	if cluster == "" && replica == "" {
		return nil
	}

	for i := range points {
		attributes := points[i].attributes
		_, ownReplica := s.findLabel(attributes, s.replicaLabel)
		if ownReplica == "" && replica == "" {
			continue
		}
		if err := c.request.Charge((attributes.Len() + 2) * smallBytes); err != nil {
			return err
		}
		attributes.EnsureCapacity(attributes.Len() + 2)
		if ownReplica == "" {
			attributes.PutStr(replicaKey, replica)
		}
		if _, own := s.findLabel(attributes, s.clusterLabel); own == "" && cluster != "" {
			attributes.PutStr(clusterKey, cluster)
		}
	}
	return nil
}

// findLabel returns the first attribute that becomes the given label, or empty strings.
func (s *settings) findLabel(attributes pcommon.Map, label string) (key, value string) {
	for key, value := range attributes.All() {
		if s.becomes(key, label) {
			return key, value.AsString()
		}
	}
	return "", ""
}

// becomes reports whether the key of an attribute becomes the given label. To save CPU, it translates only keys of
// the label's length.
func (s *settings) becomes(key, label string) bool {
	if len(key) != len(label) {
		return false
	}
	name, err := s.labelName(key)
	return err == nil && name == label
}
