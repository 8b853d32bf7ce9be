package amconfig

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/prometheus/alertmanager/config"
	"github.com/prometheus/alertmanager/config/common"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/tenant/inputcost/templates"
)

const (
	maxIntegrations         = 2000
	maxReceiverIntegrations = 32
	maxURLBytes             = 16 << 10
	maxReceiverLabelBytes   = 4 << 10     // The cost estimate of a regular expression assumes this size.
	minInterval             = time.Second // for group_interval and repeat_interval

	// These limits apply to a route together with its ancestors. The key of each group contains the matchers.
	maxRouteMatcherBytes = 16 << 10
	maxRouteLabels       = 64
	maxRouteLabelBytes   = 16 << 10
)

// maxItems limits the total length of all lists with a path.
var maxItems = map[string]int{
	"route": 1000, "receivers": 1000, "inhibit_rules": 200, "templates": maxTemplateFiles,
	"time_intervals": 200, "time_intervals.time_intervals": 1000,
	"mute_time_intervals": 200, "mute_time_intervals.time_intervals": 1000,
}

// maxLength limits the length of each list with a key. These lists are read for each alert or group.
var maxLength = map[string]int{
	"group_by": 64, "equal": 64, "mute_time_intervals": 16, "active_time_intervals": 16, "time_intervals": 64,
	"times": 32, "weekdays": 32, "days_of_month": 32, "months": 32, "years": 32,
}

// These constants estimate memory in bytes.
const (
	configBytes  = 4 << 10
	mappingBytes = 1200 // a route, an integration or another struct
	valueBytes   = 100
	zoneBytes    = 8 << 10
	// Config.Redacted needs this memory to encode a value, and to encode a byte that may start an indented line.
	encodedValueBytes, encodedByteCost, encodedBreakCost = 2000, 12, 200
)

// costScan bounds the cost of a configuration before Alertmanager's parser compiles any part of it.
type costScan struct {
	memory              *reservation
	patterns            patternBudget
	items               map[string]int // by path
	integrations        int
	retained, temporary int64
}

func (s *costScan) visit(path string, node *yaml.Node) error {
	size, binary := len(node.Value), node.Tag == "!!binary"
	for _, e := range entries(node) {
		size += len(e.key.Value)
		binary = binary || e.key.Tag == "!!binary"
	}
	s.retained += int64(valueBytes + 2*size)
	if !strings.HasPrefix(path, "receivers.") {
		breaks := strings.Count(node.Value, "\n")
		s.temporary += int64(encodedValueBytes + encodedByteCost*size + encodedBreakCost*breaks)
	}

	var err error
	switch {
	case binary: // The encoding would hide a key or a value from this scan.
		err = errors.New("the YAML tag !!binary is not supported")
	case path == "event_recorder" && len(node.Content) > 0:
		err = errUnsupported
	case path == "global.http_config" && node.Tag == "!!null":
		err = errors.New("the section must not be empty")
	case node.Kind == yaml.MappingNode:
		s.retained += mappingBytes
	case node.Kind == yaml.SequenceNode:
		err = s.list(path, node)
	default:
		err = s.scalar(path, node.Value)
	}
	if err != nil {
		return atLine(node, fmt.Errorf("%s: %w", path, err))
	}
	return nil
}

func (s *costScan) list(path string, node *yaml.Node) error {
	if fieldAt(path).IsStructured() {
		return nil
	}
	if limit, ok := maxItems[path]; ok {
		if s.items[path] += len(node.Content); s.items[path] > limit {
			return fmt.Errorf("the total number of items exceeds the limit of %d", limit)
		}
	} else if strings.HasSuffix(path, "_configs") {
		if s.integrations += len(node.Content); s.integrations > maxIntegrations {
			return fmt.Errorf("the total number of integrations exceeds the limit of %d", maxIntegrations)
		}
	}
	key := path[strings.LastIndexByte(path, '.')+1:]
	if limit, ok := maxLength[key]; ok && key != path && len(node.Content) > limit {
		return fmt.Errorf("the list exceeds the limit of %d items", limit)
	}
	for _, value := range node.Content {
		if resolve(value).Tag == "!!null" {
			return errors.New("the list has an empty item")
		}
	}
	return nil
}

func (s *costScan) scalar(path, value string) error {
	section, rest, _ := strings.Cut(path, ".")
	key, _, _ := strings.Cut(rest, ".")
	matches := section == "route" || section == "inhibit_rules"
	switch {
	case matches && strings.HasSuffix(key, "matchers"):
		return s.patterns.addList(value, s.memory)
	case matches && strings.HasSuffix(key, "match_re"):
		return s.patterns.add(1, []string{value}, s.memory)
	case matches && strings.HasSuffix(key, "match"):
		return s.patterns.add(1, nil, s.memory)
	case (key == "name" || key == "group_by" || key == "equal" || section == "templates") && len(value) > maxNameBytes:
		return fmt.Errorf("the name exceeds the limit of %d bytes", maxNameBytes)
	case (strings.HasSuffix(path, "url") || fieldAt(path).IsCredential()) && len(value) > maxURLBytes:
		return fmt.Errorf("the value exceeds the limit of %d bytes", maxURLBytes)
	case rest == "time_intervals.location":
		s.retained += zoneBytes
	case value == common.SecretToken:
		return errors.New("replace the placeholder <secret> with the secret")
	case section == "receivers" && key == "labels" && len(value) > maxReceiverLabelBytes:
		return fmt.Errorf("the value exceeds the limit of %d bytes", maxReceiverLabelBytes)
	case strings.HasSuffix(path, "tls_config.ca") && section != "route" && !fieldAt(path).IsTemplate():
		return checkRoots(value)
	case !strings.Contains(value, "{{"):
	case section == "route" && key == "labels", fieldAt(path).IsTemplate():
		if err := s.memory.borrow(templates.ParseBytes(value)); err != nil {
			return err
		}
		return fieldAt(path).TemplateError(new(templates.Library).Add("", value))
	}
	return nil
}

// inheritance is the size of the settings that a route receives from its ancestors.
type inheritance struct{ matcherBytes, labels, labelBytes int }

// checkRoute checks a route and its descendants. It returns the memory of their inherited labels.
func checkRoute(route *config.Route, node *yaml.Node, sum inheritance) (bytes int64, err error) {
	const punctuation = len(`=~"",`)
	for _, m := range route.Matchers {
		sum.matcherBytes += len(m.Name) + len(m.Value) + punctuation
	}
	for name, value := range route.Match {
		sum.matcherBytes += len(name) + len(value) + punctuation
	}
	for name, pattern := range route.MatchRE {
		sum.matcherBytes += len(name) + len(pattern.String()) + punctuation
	}
	for name, value := range route.Labels {
		sum.labels++
		sum.labelBytes += len(name) + len(value)
		bytes = int64(sum.labels * valueBytes)
	}

	switch {
	case sum.matcherBytes > maxRouteMatcherBytes:
		err = fmt.Errorf("the matchers of a route and its parents exceed the limit of %d bytes", maxRouteMatcherBytes)
	case sum.labels > maxRouteLabels || sum.labelBytes > maxRouteLabelBytes:
		err = fmt.Errorf("the labels of a route and its parents exceed the limit of %d labels or %d bytes",
			maxRouteLabels, maxRouteLabelBytes)
	case route.GroupInterval != nil && time.Duration(*route.GroupInterval) < minInterval:
		node, err = child(node, "group_interval"), fmt.Errorf("group_interval must be at least %s", minInterval)
	case route.RepeatInterval != nil && time.Duration(*route.RepeatInterval) < minInterval:
		node, err = child(node, "repeat_interval"), fmt.Errorf("repeat_interval must be at least %s", minInterval)
	}
	if err != nil {
		return 0, atLine(node, err)
	}

	list := child(node, "routes")
	for i, next := range route.Routes {
		n, err := checkRoute(next, item(list, i), sum)
		if err != nil {
			return 0, err
		}
		bytes += n
	}
	return bytes, nil
}
