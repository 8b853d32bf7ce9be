package pushgateway

import (
	"encoding/base64"
	"errors"
	"maps"
	"net/url"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"

	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// groupLabel marks every pushed series. Its value identifies the series' group.
	groupLabel = "push_group"
	// base64Suffix follows a label name in a path if the value is encoded in base64url.
	base64Suffix = "@base64"
	// maxGroupLabels limits the labels in a path, because their cost per sample is quadratic.
	maxGroupLabels = 64
)

// group is the grouping key of a push. It maps label names to values, and always contains job. An
// empty value is part of the key, as in the original Pushgateway.
type group map[string]string

// parseGroup parses a path of the form /metrics/job/<job>{/<label>/<value>}. The path must still be
// percent-encoded, because a value may contain an encoded slash.
func parseGroup(path string) (group, error) {
	parts := strings.Split(strings.TrimPrefix(path, "/metrics/"), "/")
	if last := len(parts) - 1; last%2 == 0 && parts[last] == "" { // After a name, a final slash is an empty value.
		parts = parts[:last]
	}
	if len(parts)%2 != 0 {
		return nil, errkind.New(errkind.Invalid, "the last label has no value; an empty value is LABEL@base64/=")
	}
	if len(parts) > 2*maxGroupLabels {
		return nil, errkind.New(errkind.Invalid, "the path has more than %d labels", maxGroupLabels)
	}

	g := group{}
	for pair := range slices.Chunk(parts, 2) {
		name, value, err := parsePair(pair[0], pair[1])
		if err != nil {
			return nil, errkind.New(errkind.Invalid, "invalid label %.128q in the path: %w", pair[0], err)
		}
		if _, repeated := g[name]; !repeated || name != model.JobLabel { // The first job wins, as in the Pushgateway.
			g[name] = value
		}
	}
	if g[model.JobLabel] == "" {
		return nil, errkind.New(errkind.Invalid, "the job name in the path is empty")
	}
	return g, nil
}

func parsePair(rawName, rawValue string) (name, value string, err error) {
	if value, err = url.PathUnescape(rawValue); err != nil {
		return "", "", err
	}
	if name, err = url.PathUnescape(rawName); err != nil {
		return "", "", err
	}

	name, encoded := strings.CutSuffix(name, base64Suffix)
	if encoded {
		decoded, err := base64.RawURLEncoding.DecodeString(strings.TrimRight(value, "="))
		if err != nil {
			return "", "", err
		}
		value = string(decoded)
	}

	switch {
	case !model.LegacyValidation.IsValidLabelName(name):
		err = errors.New("the name must match [a-zA-Z_][a-zA-Z0-9_]*")
	case name == groupLabel || strings.HasPrefix(name, model.ReservedLabelPrefix):
		err = errors.New("the name is reserved")
	case !utf8.ValidString(value):
		err = errors.New("the value is not valid UTF-8")
	}
	return name, value, err
}

// String returns the value of groupLabel, which is the group's canonical path below /metrics/. The
// job comes first, and the other labels are sorted by name.
//
// The result is stored with the series. A change of this format would orphan all existing groups.
func (g group) String() string {
	parts := []string{model.JobLabel, url.PathEscape(g[model.JobLabel])}
	for _, name := range slices.Sorted(maps.Keys(g)) {
		switch {
		case name == model.JobLabel:
		case g[name] == "":
			parts = append(parts, name+base64Suffix, "=")
		default:
			parts = append(parts, name, url.PathEscape(g[name]))
		}
	}
	return strings.Join(parts, "/")
}

// labeler returns a function that adds the group's labels and groupLabel to a label set. They
// replace labels of the same name, and an empty value removes the label.
func (g group) labeler() func(labels.Labels) labels.Labels {
	key, b := g.String(), labels.NewBuilder(labels.EmptyLabels())
	return func(lset labels.Labels) labels.Labels {
		b.Reset(lset)
		for name, value := range g {
			b.Set(name, value)
		}
		return b.Set(groupLabel, key).Labels()
	}
}

// ExportGroupLabel renames the label push_group to exported_push_group in the result of a rule's
// query. Otherwise recorded series and ALERTS would inherit the label and become part of the group.
// They would then be repeated after the rule has stopped to produce them, and a push would end them.
func ExportGroupLabel(result promql.Vector) {
	for i, s := range result {
		if key := s.Metric.Get(groupLabel); key != "" {
			result[i].Metric = labels.NewBuilder(s.Metric).Del(groupLabel).Set("exported_"+groupLabel, key).Labels()
		}
	}
}
