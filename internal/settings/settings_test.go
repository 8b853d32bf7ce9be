package settings

import (
	"flag"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/settings/duration"
)

type values struct {
	maxSeries int
	window    time.Duration
	enabled   bool
	rate      float64
	names     []string
}

func flagsOf(v *values) *flag.FlagSet {
	f := flag.NewFlagSet("test", flag.ContinueOnError)
	f.IntVar(&v.maxSeries, "max-series", 0, "")
	duration.Var(f, &v.window, "inner.window", 0, "")
	f.BoolVar(&v.enabled, "inner.enabled", true, "")
	f.Float64Var(&v.rate, "rate", 2, "")
	f.Var(NewList(&v.names), "names", "")
	return f
}

// apply sets flags from the YAML document in text.
func apply(f *flag.FlagSet, text string) error {
	root, err := Parse([]byte(text))
	if err != nil {
		return err
	}
	return Apply(f, "", root, "")
}

func TestApplyChangesOnlyListedSettings(t *testing.T) {
	var v values
	f := flagsOf(&v)
	require.NoError(t, apply(f, "max_series: 7\ninner: &x\n  window: 3d\nnames: [a, b]\n"))
	require.Equal(t, values{maxSeries: 7, window: 72 * time.Hour, enabled: true, rate: 2, names: []string{"a", "b"}}, v)
	for _, empty := range []string{"", "# nothing\n", "inner:\n", "---\n", "inner: {window: }"} {
		require.NoError(t, apply(f, empty), "%q", empty)
	}
	require.Equal(t, 72*time.Hour, v.window)
	require.NoError(t, apply(f, "inner: {window: 0}\nrate: &r 1.5\nmax_series: 8"),
		"a bare 0 is a duration, as in a flag")
	require.Zero(t, v.window)
}

func TestApplyErrorsDescribeValidValues(t *testing.T) {
	for name, tc := range map[string]struct{ in, want string }{
		"unknown key": {
			"max_serie: 7", "line 1: max_serie: unknown setting; did you mean max_series?",
		},
		"dashes": {"max-series: 7", "did you mean max_series?"},
		"far from all": {
			"inner: {zzz: 1}", "line 1: inner.zzz: unknown setting; valid keys: enabled, window",
		},
		"text for a number": {
			"rate: 1\nmax_series: many", `line 2: max_series is "many"; must be an integer`,
		},
		"fraction for a whole number": {"max_series: 1.5", `max_series is "1.5"; must be an integer`},
		"number for a duration": {
			"inner: {window: 3}", `inner.window is "3"; must be a duration such as 30s, 12h or 90d`,
		},
		"text for a switch": {
			"inner: {enabled: perhaps}", `inner.enabled is "perhaps"; must be true or false`,
		},
		"value for a section":          {"inner: 3h", "line 1: inner must be a mapping"},
		"list for a number":            {"rate: [1]", "rate is a list or a mapping; must be a number"},
		"twice":                        {"rate: 1\nrate: 2", "line 2: rate is set more than once"},
		"no mapping at all":            {"just words", "must be a mapping"},
		"broken":                       {"inner: {", "parse YAML: "},
		"a section that holds itself":  {"inner: &x {window: *x}", "line 1: the anchor x contains itself"},
		"a second document":            {"rate: 1\n---\nrate: 2\n", "line 2: unexpected second YAML document"},
		"a second document, and wrong": {"rate: 1\n---\nrate: [\n", "parse YAML"},
	} {
		require.ErrorContains(t, apply(flagsOf(&values{}), tc.in), tc.want, name)
	}
	err := apply(flagsOf(&values{}), "rate: x\nmax_series: y\n")
	require.ErrorContains(t, err, "rate is")
	require.ErrorContains(t, err, "max_series is", "all errors must be reported")
}

func TestDecodeRejectsUnknownAndDuplicateKeys(t *testing.T) {
	var file struct {
		A int `yaml:"a"`
	}
	require.NoError(t, Decode([]byte("a: 1"), &file))
	require.ErrorContains(t, Decode([]byte("a: 1\nb: 2"), &file), "line 2: field b not found")
	require.ErrorContains(t, Decode([]byte("a: 1\na: 2"), &file), "line 2: mapping key \"a\" already defined")
}

func TestDidYouMean(t *testing.T) {
	names := []string{"http_listen_address", "grpc_listen_address", "target"}
	require.Equal(t, "; did you mean http_listen_address?", DidYouMean("http_listen_adress", names))
	require.Equal(t, "; did you mean target?", DidYouMean("Targets", names))
	require.Empty(t, DidYouMean("bucket", names))
	require.Empty(t, DidYouMean("memberlist.tls.enabled", []string{
		"memberlist.cluster_label", "memberlist.encryption_keys",
	}), "a common section must not count as similarity")
	require.Empty(t, DidYouMean("", names))
}

func TestListAppendsWithinLayerAndReplacesAcrossLayers(t *testing.T) {
	var list []string
	f := flag.NewFlagSet("test", flag.ContinueOnError)
	v := NewList(&list)
	f.Var(v, "list", "")
	require.NotNil(t, list)
	require.NoError(t, f.Parse([]string{"-list", "a, b,", "-list=c"}))
	require.Equal(t, []string{"a", "b", "c"}, list)
	v.NextLayer()
	require.NoError(t, f.Parse([]string{"-list", "d"}))
	require.Equal(t, []string{"d"}, list)
	v.NextLayer()
	require.NoError(t, f.Parse([]string{"-list", ""}))
	require.Equal(t, []string{}, list)
}

// FuzzApply checks that Apply does not panic on arbitrary input.
func FuzzApply(f *testing.F) {
	for _, seed := range []string{
		"max_series: 7", "a: &a {b: *a}", "inner: *x", "? [a]\n: b", "names: [{a: 1}]", "<<: {rate: 1}",
	} {
		f.Add(seed)
	}
	f.Fuzz(func(_ *testing.T, text string) { _ = apply(flagsOf(&values{}), text) })
}
