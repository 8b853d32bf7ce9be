package verdict

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/cmd/duramenctl/compare/promapi"
)

// withoutLabels returns a copy of the series without the named labels. Series that differ only in these labels keep
// them, because merging such series could hide a gap, a duplicate or swapped values.
func withoutLabels(all []promapi.Series, names ...string) []promapi.Series {
	if len(names) == 0 {
		return all
	}
	renamed, count := slices.Clone(all), map[string]int{}
	for i := range renamed {
		s := &renamed[i]
		s.Labels = maps.Clone(s.Labels)
		maps.DeleteFunc(s.Labels, func(name, _ string) bool { return slices.Contains(names, name) })
		s.Name = s.Labels.String()
		count[s.Name]++
	}
	for i, s := range renamed {
		if count[s.Name] > 1 {
			renamed[i] = all[i]
		}
	}
	slices.SortStableFunc(renamed, func(a, b promapi.Series) int { return cmp.Compare(a.Name, b.Name) })
	return renamed
}

// labelHint names the labels that only one system returns, such as external labels. It suggests -ignore-label if
// both systems have the same series without these labels.
func labelHint(before, after []promapi.Series) (hint string) {
	onlyOld, onlyNew := exclusiveLabels(before, after), exclusiveLabels(after, before)
	if len(onlyOld) > 0 {
		hint += fmt.Sprintf(" Labels only in the old system: %.200s.", strings.Join(onlyOld, ", "))
	}
	if len(onlyNew) > 0 {
		hint += fmt.Sprintf(" Labels only in Duramen: %.200s.", strings.Join(onlyNew, ", "))
	}

	const maxSuggestions = 10
	names := slices.Concat(onlyOld, onlyNew)
	unsuitable := func(name string) bool { // Users paste the suggestion into a shell.
		return name == model.MetricNameLabel || !model.LegacyValidation.IsValidLabelName(name)
	}
	if len(names) > maxSuggestions || slices.ContainsFunc(names, unsuitable) {
		return hint
	}
	sameName := func(a, b promapi.Series) bool { return a.Name == b.Name }
	if slices.EqualFunc(withoutLabels(before, names...), withoutLabels(after, names...), sameName) {
		hint += fmt.Sprintf(" If this is intended, use -ignore-label=%.500s.", strings.Join(names, " -ignore-label="))
	}
	return hint
}

func exclusiveLabels(own, other []promapi.Series) []string {
	names := promapi.Labels{}
	for _, s := range own {
		maps.Copy(names, s.Labels)
	}
	for _, s := range other {
		for name := range s.Labels {
			delete(names, name)
		}
	}
	return slices.Sorted(maps.Keys(names))
}
