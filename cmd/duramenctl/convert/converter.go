package convert

import (
	"bytes"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/internal/settings/compat"
	"github.com/duramendb/duramen/internal/settings/yamltext"
	"github.com/duramendb/duramen/tenant"
)

// converter builds an overrides file. addConfig must be called before addRuntime.
type converter struct {
	cortex   bool
	flags    flag.FlagSet // of Duramen's limits, for their types
	names    []string     // of all old limits
	defaults *section
	tenants  map[string]map[string]any
	report   report
}

func newConverter(cortex bool) *converter {
	c := &converter{cortex: cortex, defaults: &section{}, tenants: map[string]map[string]any{}, report: report{}}
	new(tenant.Values).RegisterFlags(&c.flags)
	for _, k := range compat.Limits() {
		c.names = append(c.names, k.Name)
	}
	return c
}

// builtInDefaults returns the old system's defaults that determine stored data or results. Its default quotas
// are not converted, because the operator did not choose them.
func (c *converter) builtInDefaults() map[string]string {
	defaults := map[string]string{"accept_ha_samples": "false", "compactor_blocks_retention_period": "0s"}
	if c.cortex {
		defaults["ruler_query_offset"] = "0s"
		defaults["distributor.otlp.add_metric_suffixes"] = "true"
	} else {
		defaults["ruler_evaluation_delay_duration"] = "1m"
		defaults["otel_metric_suffixes_enabled"] = "false"
	}
	return defaults
}

// addConfig converts the default limits in a main configuration. It expands only the values that it reads, so
// the variables with storage credentials need not be set.
func (c *converter) addConfig(root *yaml.Node, variables *settings.Variables) error {
	// Such a file would appear to have no default limits.
	for _, key := range []string{"overrides", "apiVersion", "mimir", "config", "limits_config"} {
		if settings.Lookup(root, key) != nil && (key != "overrides" || settings.Lookup(root, "limits") == nil) {
			return fmt.Errorf("unexpected key %s; -config must be the main configuration, as served at /config", key)
		}
	}
	if !isMainConfig(root) {
		return errors.New("the file has no known section; -config must be the main configuration, or {} for none")
	}
	limits := settings.Lookup(root, "limits")
	if err := cmp.Or(settings.CheckMapping(limits, "limits"), variables.Expand(limits)); err != nil {
		return err
	}
	own := c.keysOf(limits)
	for _, name := range c.names {
		if value := settings.Lookup(root, name); strings.Contains(name, ".") && !settings.IsNull(value) {
			if err := variables.Expand(value); err != nil {
				return err
			}
			own[name] = value
		}
	}
	builtIn := map[string]*yaml.Node{}
	for name, value := range c.builtInDefaults() {
		builtIn[name] = scalar(value)
	}

	c.defaults = c.convert("limits", builtIn, own)
	for name, f := range c.defaults.findings {
		if own[name] != nil {
			c.report.add(f, "(defaults)")
		} else {
			c.report.add(f, "(built-in default)")
		}
	}
	return c.defaults.err
}

// isMainConfig reports whether root is {}, or has a section of Mimir or Cortex. A failed download has neither form.
func isMainConfig(root *yaml.Node) bool {
	for key := range settings.Pairs(root) {
		if key.Value == "limits" || !compat.IsOwnSetting(key.Value) || compat.KeyHint("", key.Value) != "" {
			return true
		}
	}
	return root.Kind == yaml.MappingNode && len(root.Content) == 0
}

// addRuntime converts a runtime configuration.
func (c *converter) addRuntime(root *yaml.Node) error {
	for key, value := range settings.Pairs(root) {
		k, known := compat.LookupRuntimeKey(key.Value)
		f := finding{compat.Unsupported, key.Value, "unknown key; tenants belong under overrides"}
		switch {
		case key.Value == "overrides":
			continue
		case known:
			f = classify(k, value)
		case value.Anchor != "" || settings.IsExtension(key.Value):
			f = finding{compat.Unnecessary, key.Value, "anchors are resolved"}
		}
		c.report.add(f, "(top level)")
	}

	overrides := settings.Lookup(root, "overrides")
	errs := []error{settings.CheckMapping(overrides, "overrides")}
	for key, limits := range settings.Pairs(overrides) {
		errs = append(errs, settings.CheckMapping(limits, "overrides."+key.Value), c.addTenant(key.Value, limits))
	}
	return errors.Join(errs...)
}

func (c *converter) addTenant(id string, limits *yaml.Node) error {
	err := tenant.ValidateOverrideID(id)
	if id == tenant.System {
		err = errors.New("its ID is reserved for self-monitoring")
	}
	if err != nil {
		c.report.add(finding{compat.Unsupported, "overrides." + id, "the tenant is omitted: " + err.Error()}, id)
		return nil
	}

	own := c.keysOf(limits)
	s := c.convert("overrides."+id, c.defaults.old, own)
	for name, f := range s.findings {
		if own[name] != nil || f != c.defaults.findings[name] {
			c.report.add(f, id)
		}
	}
	for key := range settings.Pairs(limits) {
		if own[key.Value] == nil {
			c.report.add(finding{compat.Unnecessary, key.Value, "it has no value, so the default applies"}, id)
		}
	}

	// An explicit value stays even if it equals the default, because the default can change later.
	explicit := map[string]bool{}
	for name := range own {
		k, _ := compat.LookupLimit(name)
		explicit[k.Target] = true
	}
	maps.DeleteFunc(s.converted, func(target string, value any) bool {
		return !explicit[target] && reflect.DeepEqual(value, c.defaults.converted[target])
	})
	c.tenants[id] = s.converted
	return s.err
}

// mimirLists has the converted limits of Mimir that are lists.
var mimirLists = []string{
	"drop_labels", "metric_relabel_configs", "blocked_queries", "promote_otel_resource_attributes",
}

// keysOf returns the keys of a mapping that override inherited limits. Cortex reads null as the zero value.
// Mimir does so only for lists, and otherwise ignores the key.
func (c *converter) keysOf(limits *yaml.Node) map[string]*yaml.Node {
	keys := map[string]*yaml.Node{}
	for key, value := range settings.Pairs(limits) {
		_, known := compat.LookupLimit(key.Value)
		if !known || !settings.IsNull(value) || c.cortex || slices.Contains(mimirLists, key.Value) {
			keys[key.Value] = value
		}
	}
	return keys
}

// convert translates a complete set of limits. Several old keys can determine one new limit, and a tenant
// inherits each of them separately, so inheritance must come first.
func (c *converter) convert(path string, inherited, own map[string]*yaml.Node) *section {
	s := &section{
		path: path, cortex: c.cortex,
		old: map[string]*yaml.Node{}, converted: map[string]any{}, findings: map[string]finding{},
	}
	maps.Copy(s.old, inherited)
	maps.Copy(s.old, own)
	for _, name := range []string{"query_rejection", "query_priority"} {
		if own[name] != nil {
			s.old[name] = inheritFields(inherited[name], own[name])
		}
	}

	sources := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(s.old)) {
		k, known := compat.LookupLimit(name)
		if !known {
			s.unsupported(name, "unknown key"+settings.DidYouMean(name, c.names))
			continue
		}
		s.findings[name] = classify(k, s.old[name])
		if k.Target != "" {
			sources[k.Target] = name
		}
	}
	if len(own) >= minServedLimits {
		s.restoreEmptyFields(own["metric_relabel_configs"])
		s.restoreEmptyLists(own)
	}
	for _, target := range slices.Sorted(maps.Keys(sources)) {
		f := c.flags.Lookup("limits." + strings.ReplaceAll(target, "_", "-"))
		if value := s.translate(target, sources[target], f); value != nil {
			s.converted[target] = value
		}
	}
	return s
}

// classify returns the finding for a known key, before its value is translated.
func classify(k compat.Key, value *yaml.Node) finding {
	if k.Switch != "" && value.Kind == yaml.MappingNode {
		value = settings.Lookup(value, k.Switch)
	}
	switch {
	case k.Status == compat.Kept:
		return finding{k.Status, k.Name, cmp.Or(k.Note, "same meaning")}
	case k.Status == compat.Renamed:
		return finding{k.Status, k.Name, strings.TrimSuffix("now "+k.Target+"; "+k.Note, "; ")}
	case isZero(value) && slices.Contains(k.Harmless, "0"):
		return finding{compat.Unnecessary, k.Name, "it is disabled"}
	case value != nil && slices.Contains(k.Harmless, normalize(value)):
		return finding{compat.Unnecessary, k.Name, "this value is the old default, or Duramen's behavior"}
	default:
		return finding{k.Status, k.Name, k.Note}
	}
}

var lineNumber = regexp.MustCompile(`(?m)^line \d+: `)

// encode returns the overrides file, after the server's parser has accepted it.
func (c *converter) encode() ([]byte, error) {
	file := map[string]any{"overrides": c.tenants}
	if len(c.defaults.converted) > 0 {
		file["defaults"] = c.defaults.converted
	}
	root, err := yamltext.Node(file)
	if err != nil {
		return nil, err
	}
	// The server does not need the merge keys. They keep a tenant's retention if its entry is copied elsewhere.
	if defaults := settings.Lookup(root, "defaults"); defaults != nil {
		defaults.Anchor = "defaults"
		alias := &yaml.Node{Kind: yaml.AliasNode, Value: defaults.Anchor}
		for _, limits := range settings.Pairs(settings.Lookup(root, "overrides")) {
			limits.Content = slices.Insert(limits.Content, 0, scalar("<<"), alias)
		}
	}

	var out bytes.Buffer
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	if err := errors.Join(encoder.Encode(root), encoder.Close()); err != nil {
		return nil, err
	}
	if _, err := tenant.ParseOverrides(out.Bytes(), tenant.DefaultValues()); err != nil {
		// The line numbers refer to the output, which is not printed.
		reasons := lineNumber.ReplaceAllString(settings.Summarize(err).Error(), "")
		return nil, fmt.Errorf("the server would reject these limits; change them in the input:\n%s", reasons)
	}
	return out.Bytes(), nil
}

func scalar(text string) *yaml.Node { return &yaml.Node{Kind: yaml.ScalarNode, Value: text} }
