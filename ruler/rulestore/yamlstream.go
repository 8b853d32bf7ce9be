package rulestore

import (
	"bufio"
	"cmp"
	"context"
	"net/http"
	"strings"

	"github.com/prometheus/prometheus/model/rulefmt"

	"github.com/duramendb/duramen/internal/settings/yamltext"
)

const (
	indentStep = "    "
	// The YAML library needs this many bytes to encode a key with its value, and one byte of text.
	encodedEntryBytes, encodedByteCost = 2000, 12
)

// yamlStream writes rule groups one rule at a time, because the YAML library needs far more memory
// than its output. Unset fields are omitted, because Grafana rejects fields that it does not know.
type yamlStream struct {
	out      *bufio.Writer
	canceled func() error
	err      error // the first error; it ends all further work
}

// streamYAML sends the output of write. After an error, it aborts the response, because a truncated
// list would be valid YAML.
func (s *Store) streamYAML(ctx context.Context, w http.ResponseWriter, write func(*yamlStream)) {
	w.Header().Set("Content-Type", "application/yaml")
	y := &yamlStream{out: bufio.NewWriter(w), canceled: ctx.Err}
	write(y)
	if err := cmp.Or(y.err, y.out.Flush()); err != nil {
		s.log.Debug("failed to send rule groups", "err", err)
		panic(http.ErrAbortHandler)
	}
}

// streamBytes estimates the memory of a response. It includes the groups, which may be replaced meanwhile.
func streamBytes(groups []Group) int64 {
	const fields = 8 // of a rule or a group
	largest := 0
	for i := range groups {
		g := &groups[i]
		text := len(g.Namespace) + textBytes(&rulefmt.RuleGroup{Name: g.Name, Labels: g.Labels})
		largest = max(largest, encodedByteCost*text+encodedEntryBytes*(fields+len(g.Labels)+len(g.SourceTenants)))
		for j, r := range g.Rules {
			text = textBytes(&rulefmt.RuleGroup{Rules: g.Rules[j : j+1]})
			largest = max(largest, encodedByteCost*text+encodedEntryBytes*(fields+len(r.Labels)+len(r.Annotations)))
		}
	}
	held, _ := definitionBytes(groups)
	return held + int64(largest)
}

// namespaces writes a map from namespaces to lists of groups. The groups must be sorted by namespace.
func (y *yamlStream) namespaces(groups []Group, indent string) {
	for i := range groups {
		if i == 0 || groups[i].Namespace != groups[i-1].Namespace {
			y.key(groups[i].Namespace, indent)
		}
		y.group(&groups[i], indent+indentStep, true)
	}
}

func (y *yamlStream) key(name, indent string) {
	y.write(strings.TrimSuffix(y.marshal(map[string]int{name: 0}), " 0\n")+"\n", indent)
}

func (y *yamlStream) group(g *Group, indent string, inList bool) {
	spec := g.Spec()
	spec.Rules = nil
	header, field := any(spec), "\nrules:"
	if inList {
		header, field = []Spec{spec}, "\n  rules:"
	}
	text := y.marshal(header)
	if len(g.Rules) == 0 {
		y.write(text, indent)
		return
	}

	// The lines of a string cannot match, because they are indented further.
	before, after, _ := strings.Cut(text, field+" []\n")
	y.write(before+field+"\n", indent)
	for i := range g.Rules {
		y.write(y.marshal(g.Rules[i:i+1]), indent+indentStep)
	}
	y.write(after, indent)
}

func (y *yamlStream) marshal(v any) string {
	var text []byte
	if y.err = cmp.Or(y.err, y.canceled()); y.err == nil {
		text, y.err = yamltext.Marshal(v)
	}
	return string(text)
}

func (y *yamlStream) write(text, indent string) {
	for line := range strings.Lines(text) {
		if y.err != nil {
			return
		}
		if line != "\n" {
			_, _ = y.out.WriteString(indent) // The next write returns the same error.
		}
		_, y.err = y.out.WriteString(line)
	}
}
