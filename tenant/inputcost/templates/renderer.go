package templates

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	htmltemplate "html/template"
	"io"
	"regexp"
	texttemplate "text/template"
	"text/template/parse"
	"time"

	amtemplate "github.com/prometheus/alertmanager/template"
)

// The budget of a Renderer is the budget of one expansion, plus an amount for each byte of the alerts.
const (
	timePerAlertByte  = time.Microsecond
	bytesPerAlertByte = 8

	// MaxOutputBytes limits the output of one notification template.
	MaxOutputBytes = 8 << 20

	// escapeScopeTime is the cost of analyzing a loop or a template call as HTML, without its body.
	escapeScopeTime = 200 * time.Microsecond
	// maxEscapeScopes limits these analyses, because each copies the results of the previous ones.
	maxEscapeScopes = 4000
)

// insertedCall matches the metering functions in an error of the interpreter.
var insertedCall = regexp.MustCompile(`(error calling | \| )?duramen_(method "\w+"|enter[ \d]*|\w+):? ?`)

// RenderOptions configures a Renderer.
type RenderOptions struct {
	Tenant     string
	AlertBytes int // approximate size of the notification's alerts as text
	// Reserve receives the total memory of a call of Render before it is allocated. Its error ends the call.
	Reserve func(bytes int64) error
	// RouteLabel implements the function routeLabels. It may call Render.
	RouteLabel func(name string) (string, error)
}

// Renderer expands the templates of one notification, which share a budget. It is not safe for concurrent use.
type Renderer struct {
	library   *Library
	options   RenderOptions
	canceled  func() error
	functions map[string]any

	budget    costBudget
	maxBytes  int
	outputs   int     // bytes that Render has returned
	reserved  int     // in the current call of Render
	stack     []frame // the running templates
	dataSizes map[*amtemplate.Data]int
}

// frame holds the greatest possible nesting of a running template, including its callers.
type frame struct{ nesting, loops int }

// NewRenderer returns a Renderer that stops when ctx is canceled.
func (l *Library) NewRenderer(ctx context.Context, options RenderOptions) *Renderer {
	r := &Renderer{
		library: l, options: options, canceled: ctx.Err, dataSizes: map[*amtemplate.Data]int{},
		maxBytes: expansionBytes + bytesPerAlertByte*options.AlertBytes,
	}
	r.budget.time = min(expansionTime+time.Duration(options.AlertBytes)*timePerAlertByte, ruleTime)
	r.functions = r.meteredFunctions()
	return r
}

// Render expands a text or HTML template. Unless a limit is exceeded, the output equals Alertmanager's.
// Once the time or the memory is exhausted, all further templates fail.
func (r *Renderer) Render(text string, html bool, data *amtemplate.Data) (string, error) {
	depth := len(r.stack)
	if depth == 0 { // The intermediate values of the previous template are garbage.
		r.budget.bytes, r.reserved = r.maxBytes-r.outputs, 0
	}
	defer func() { r.stack = r.stack[:depth] }()

	used, err := r.resolve(text)
	if err != nil {
		return "", err
	}
	execute := r.executeText
	if html {
		execute = r.executeHTML
	}
	out := &renderWriter{renderer: r}
	if err := execute(used, out, data); err != nil {
		top := r.top()
		cost := time.Duration(top.loops*top.nesting)*unwindTime + time.Duration(len(err.Error()))*byteTime
		message := insertedCall.ReplaceAllString(fmt.Sprintf("%.2000v", err), "")
		return "", cmp.Or(r.spend(cost, 0), errors.New(message))
	}
	r.outputs += out.text.Len()
	return out.text.String(), nil
}

// Charge counts time that the caller spends on an output. It fails if the budget is exhausted.
func (r *Renderer) Charge(cost time.Duration) error { return r.spend(cost, 0) }

// resolve parses text as the definition "". It returns all definitions that the text can reach.
func (r *Renderer) resolve(text string) (map[string]*definition, error) {
	if err := cmp.Or(r.spend(setupTime, 0), r.reserve(int(ParseBytes(text)))); err != nil {
		return nil, err
	}
	var inline Library
	if err := inline.Add("", text); err != nil {
		return nil, err
	}

	used := map[string]*definition{}
	names := []string{""}
	for i := 0; i < len(names); i++ {
		name := names[i]
		d := inline.definitions[name]
		if d == nil || d.empty && name != "" {
			d = cmp.Or(r.library.lookup(name), d)
		}
		if d != nil && used[name] == nil {
			used[name] = d
			names = append(names, d.calls...)
		}
	}
	return used, r.spend(time.Duration(len(names))*nodeTime+time.Duration(inline.bytes)*scanTime, int(inline.bytes))
}

func (r *Renderer) executeText(used map[string]*definition, out io.Writer, data any) error {
	set := texttemplate.New("").Option("missingkey=zero").Funcs(r.functions)
	for name, d := range used {
		if _, err := set.AddParseTree(name, d.tree); err != nil {
			return err
		}
	}
	return set.Execute(out, data)
}

func (r *Renderer) executeHTML(used map[string]*definition, out io.Writer, data any) error {
	analysis := escapeAnalysis{renderer: r, used: used}
	if err := analysis.charge(used[""].tree.Root, 0); err != nil {
		return err
	}
	set := htmltemplate.New("").Option("missingkey=zero").Funcs(r.functions)
	for name, d := range used {
		if _, err := set.AddParseTree(name, d.tree.Copy()); err != nil { // Escaping modifies the tree.
			return err
		}
	}
	return set.ExecuteTemplate(out, "", data)
}

// spend charges time, and memory that stays in use until Render returns.
func (r *Renderer) spend(cost time.Duration, size int) error {
	if err := cmp.Or(r.canceled(), r.budget.spend(cost, size)); err != nil {
		return err
	}
	return r.reserve(0)
}

// reserve reserves the memory in use, plus the temporary memory of the next operation.
func (r *Renderer) reserve(temporary int) error {
	const step = 64 << 10 // A reservation takes a shared lock.
	total := r.maxBytes - r.budget.bytes + temporary
	if total <= r.reserved {
		return nil
	}
	r.reserved = total + step
	r.budget.err = cmp.Or(r.budget.err, r.options.Reserve(int64(r.reserved)))
	return r.budget.err
}

func (r *Renderer) top() frame {
	if len(r.stack) == 0 {
		return frame{}
	}
	return r.stack[len(r.stack)-1]
}

func (r *Renderer) enter(cost time.Duration, nesting, loops int) (bool, error) {
	next := frame{r.top().nesting + nesting, r.top().loops + loops}
	if len(r.stack) >= maxDepth {
		return false, fmt.Errorf("template calls exceed the depth limit of %d", maxDepth)
	}
	if next.nesting > maxNesting || next.loops > maxLoops {
		return false, fmt.Errorf("template nesting exceeds the limit of %d levels or %d loops", maxNesting, maxLoops)
	}
	r.stack = append(r.stack, next)
	return r.iterate(cost)
}

func (r *Renderer) leave() bool {
	r.stack = r.stack[:len(r.stack)-1]
	return false
}

func (r *Renderer) iterate(cost time.Duration) (bool, error) {
	return false, r.spend(iterationTime+cost, 0)
}

// renderWriter collects and charges the output of a notification template.
type renderWriter struct {
	renderer *Renderer
	text     bytes.Buffer
}

// Write implements io.Writer.
func (w *renderWriter) Write(b []byte) (int, error) {
	if w.text.Len()+len(b) > MaxOutputBytes {
		return 0, fmt.Errorf("template output exceeds the limit of %d bytes", MaxOutputBytes)
	}
	// The buffer has spare capacity, and Render copies it.
	if err := w.renderer.spend(time.Duration(len(b))*byteTime, 3*len(b)); err != nil {
		return 0, err
	}
	return w.text.Write(b)
}

// escapeAnalysis charges the analysis that package html/template runs before a template. That analysis cannot
// be canceled. Its time is exponential, because it may visit the body of each loop and each called template twice.
type escapeAnalysis struct {
	renderer *Renderer
	used     map[string]*definition
	scopes   int
}

func (a *escapeAnalysis) charge(list *parse.ListNode, calls int) error {
	if list == nil {
		return nil
	}
	for _, node := range list.Nodes {
		cost, size, depth := iterationTime, nodeBytes, calls
		var bodies []*parse.ListNode
		switch node := node.(type) {
		case *parse.TextNode:
			cost += escapeTextTime(node.Text)
			size = len(node.Text)
			a.scopes += bytes.Count(node.Text, []byte("${")) // Each branch copies a stack of these scopes.
		case *parse.ActionNode:
			cost += time.Duration(len(node.Pipe.Cmds)) * nodeTime
		case *parse.IfNode:
			bodies = append(bodies, node.List, node.ElseList)
		case *parse.WithNode:
			bodies = append(bodies, node.List, node.ElseList)
		case *parse.RangeNode:
			a.scopes++
			cost += escapeScopeTime
			bodies = append(bodies, node.List, node.List, node.ElseList)
		case *parse.TemplateNode:
			if d := a.used[node.Name]; d != nil {
				a.scopes++
				depth++
				cost += escapeScopeTime
				size += d.bytes + len(node.Name)
				bodies = append(bodies, d.tree.Root, d.tree.Root)
			}
		}
		if a.scopes > maxEscapeScopes || depth > maxDepth {
			return errors.New("HTML template is recursive, or exceeds the limit of nested loops and template calls")
		}

		if err := a.renderer.spend(cost, size); err != nil {
			return err
		}
		for _, body := range bodies {
			if err := a.charge(body, depth); err != nil {
				return err
			}
		}
	}
	return nil
}

// escapeTextTime returns the cost of analyzing literal HTML. In a script or a style sheet, the analysis
// searches the remaining text for the end tag after each token.
func escapeTextTime(text []byte) time.Duration {
	tokens := 0
	for _, c := range []byte("\"'`/(){}<>#\\") {
		tokens += bytes.Count(text, []byte{c})
	}
	search := len(text)/32 + 10*bytes.Count(text, []byte("<"))
	return time.Duration(len(text))*byteTime + time.Duration(tokens)*time.Duration(search)/2
}
