package templates

import (
	"context"
	"fmt"
	"net/url"
	"reflect"
	"slices"
	"strings"
	texttemplate "text/template"
	"text/template/parse"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
)

// declarations is the text that Prometheus prepends to every alert template. It must match
// Prometheus' text exactly, because its length affects the column numbers in error messages.
const declarations = "{{$labels := .Labels}}{{$externalLabels := .ExternalLabels}}{{$externalURL := " +
	".ExternalURL}}{{$value := .Value}}"

// These are the names of the functions that are inserted into a template to enforce its resource
// limits. Errors from text/template quote the surrounding code, so the inserted calls are removed
// from error messages.
const (
	iterationFunction = "duramen_turn"  // called in each loop iteration
	enterFunction     = "duramen_enter" // called at the start of a template
	leaveFunction     = "duramen_leave" // called at the end of a template
	checkFunction     = "duramen_check" // receives the result of a method call with arguments
)

// meteredTemplate is a label or an annotation that the Guard expands.
type meteredTemplate struct {
	key  string
	name string // the name that Prometheus uses in error messages
	// compile parses the template on first use. Most rules never fire, and need no parse tree.
	compile func() (*program, error)
}

// program is a parsed alert template, instrumented so that the time and memory it uses count
// against resource limits while it runs.
type program struct {
	template *texttemplate.Template
	// step is the cost of one pass through the template. It is charged for every loop iteration and
	// template call, so no part of the template runs twice without being charged.
	step            time.Duration
	used            map[string]bool // names of the functions that the template calls
	nesting         int
	forbiddenMethod string // a disallowed method that the template calls, if any
}

// compile parses an alert template, and inserts function calls into it that enforce resource limits
// when the template is executed.
func compile(name, text string) (*program, error) {
	funcs := functions(context.Background(), time.Time{}, nil, &url.URL{}) // The parser needs only their names.
	empty := texttemplate.New(name).Option("missingkey=zero").Funcs(funcs)
	parsed, err := empty.Parse(declarations + text)
	if err != nil {
		return nil, fmt.Errorf("error parsing template %v: %w", empty.Name(), err)
	}

	p := &program{template: parsed, step: iterationTime + time.Duration(len(text))*byteTime, used: map[string]bool{}}
	for _, t := range parsed.Templates() {
		p.list(t.Root, 0)
		t.Root.Nodes = append(slices.Insert(t.Root.Nodes, 0, parse.Node(action(enterFunction))), action(leaveFunction))
	}
	return p, nil
}

// list instruments a list of template nodes by inserting the calls that enforce resource limits. It
// also records the functions that the nodes call and their nesting depth.
func (p *program) list(list *parse.ListNode, depth int) {
	if list == nil {
		return
	}
	p.nesting = max(p.nesting, depth)
	for _, node := range list.Nodes {
		switch node := node.(type) {
		case *parse.ActionNode:
			p.pipe(node.Pipe, depth+1)
		case *parse.IfNode:
			p.branch(&node.BranchNode, depth+1)
		case *parse.WithNode:
			p.branch(&node.BranchNode, depth+1)
		case *parse.RangeNode:
			p.branch(&node.BranchNode, depth+1)
			node.List.Nodes = slices.Insert(node.List.Nodes, 0, parse.Node(action(iterationFunction)))
		case *parse.TemplateNode:
			p.pipe(node.Pipe, depth+1)
		}
	}
}

func (p *program) branch(branch *parse.BranchNode, depth int) {
	p.pipe(branch.Pipe, depth)
	p.list(branch.List, depth)
	p.list(branch.ElseList, depth)
}

func (p *program) pipe(pipe *parse.PipeNode, depth int) {
	if pipe == nil {
		return
	}
	p.nesting = max(p.nesting, depth)
	commands := make([]*parse.CommandNode, 0, len(pipe.Cmds))
	for i, command := range pipe.Cmds {
		for _, argument := range command.Args {
			p.argument(argument, depth)
		}
		if function, ok := command.Args[0].(*parse.IdentifierNode); ok {
			switch function.Ident {
			case "eq", "ne", "lt", "le", "gt", "ge", "index", "args":
				// These builtins cannot be wrapped for metering, and loops sort the maps that args
				// creates.
				p.step += time.Duration(len(command.Args)) * comparisonTime
			}
		}
		commands = append(commands, command)
		if method := lastField(command.Args[0]); method != "" && (i > 0 || len(command.Args) > 1) {
			commands = append(commands, call(checkFunction))
			// Histogram methods can allocate unbounded memory. For example, Compact can allocate
			// all empty buckets between two populated buckets.
			if _, bad := reflect.TypeFor[*histogram.FloatHistogram]().MethodByName(method); bad &&
				method != "Add" && method != "Sub" {
				p.forbiddenMethod = method
			}
		}
	}
	pipe.Cmds = commands
}

// lastField returns the last element of the field chain in node, which may be a method name. It
// returns "" if node has no fields.
func lastField(node parse.Node) string {
	var path []string
	switch node := node.(type) {
	case *parse.FieldNode:
		path = node.Ident
	case *parse.ChainNode:
		path = node.Field
	case *parse.VariableNode:
		path = node.Ident[1:]
	}
	if len(path) == 0 {
		return ""
	}
	return path[len(path)-1]
}

func (p *program) argument(node parse.Node, depth int) {
	switch node := node.(type) {
	case *parse.IdentifierNode:
		p.used[node.Ident] = true
	case *parse.PipeNode:
		p.pipe(node, depth+1)
	case *parse.ChainNode:
		p.argument(node.Node, depth+1)
	}
}

func call(function string) *parse.CommandNode {
	return &parse.CommandNode{NodeType: parse.NodeCommand, Args: []parse.Node{parse.NewIdentifier(function)}}
}

func action(function string) *parse.ActionNode {
	return &parse.ActionNode{
		NodeType: parse.NodeAction,
		Pipe:     &parse.PipeNode{NodeType: parse.NodePipe, Cmds: []*parse.CommandNode{call(function)}},
	}
}

// run executes the template and counts its time and memory against the given budget. The output and
// errors are the same as Prometheus', unless a limit is exceeded.
func (p *program) run(data any, all texttemplate.FuncMap, a *costBudget) (text string, err error) {
	defer func() {
		if r := recover(); r != nil {
			var ok bool
			if err, ok = r.(error); !ok {
				err = fmt.Errorf("panic expanding template %v: %v", p.template.Name(), r)
			}
		}
	}()

	if p.nesting > maxNesting {
		return "", a.fail("template nesting exceeds the limit of %d levels", maxNesting)
	}
	if p.forbiddenMethod != "" {
		return "", a.fail("method %s is not allowed in templates", p.forbiddenMethod)
	}

	depth := 0
	metered := texttemplate.FuncMap{
		iterationFunction: func() (string, error) { return "", a.spend(p.step, 0) },
		enterFunction: func() (string, error) {
			if depth++; depth > maxDepth {
				return "", a.fail("template calls exceed the depth limit of %d", maxDepth)
			}
			return "", a.spend(p.step, 0)
		},
		leaveFunction: func() string { depth--; return "" },
		checkFunction: a.check,
	}
	for name := range p.used {
		if f, ok := all[name]; ok {
			metered[name] = a.meter(name, f)
		}
	}

	runnable, err := p.template.Clone()
	if err != nil {
		return "", err
	}
	out := &limitedWriter{budget: a}
	if err := runnable.Funcs(metered).Execute(out, data); err != nil {
		return "", fmt.Errorf("error executing template %v: %w", p.template.Name(), err)
	}
	return out.text.String(), nil
}

// limitedWriter collects the output of a template, and counts it against the resource limits for
// template expansion.
type limitedWriter struct {
	text   strings.Builder
	budget *costBudget
}

// Write implements io.Writer. It fails if the output exceeds maxText or the budget is exhausted.
func (o *limitedWriter) Write(b []byte) (int, error) {
	if o.text.Len()+len(b) > maxText {
		return 0, o.budget.fail("template output exceeds the limit of %d bytes", maxText)
	}
	if err := o.budget.spend(time.Duration(len(b))*byteTime, len(b)); err != nil {
		return 0, err
	}
	return o.text.Write(b)
}
