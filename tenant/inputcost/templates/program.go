package templates

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	texttemplate "text/template"
	"text/template/parse"
	"time"
)

// declarations is the text that Prometheus prepends to every alert template. It must match
// Prometheus' text exactly, because its length affects the column numbers in error messages.
const declarations = "{{$labels := .Labels}}{{$externalLabels := .ExternalLabels}}{{$externalURL := " +
	".ExternalURL}}{{$value := .Value}}"

// These are the names of the functions that are inserted into a template to enforce its resource
// limits. Errors from text/template quote the surrounding code, so the inserted calls are removed
// from error messages.
const (
	iterationFunction = "duramen_turn"   // called in each loop iteration
	enterFunction     = "duramen_enter"  // called at the start of a template
	leaveFunction     = "duramen_leave"  // called at the end of a template
	checkFunction     = "duramen_check"  // receives the result of a method call with arguments
	labelsFunction    = "duramen_labels" // receives the receiver of a name from unlistedMembers
)

// meteredTemplate is a label or an annotation that the Guard expands.
type meteredTemplate struct {
	key   string
	name  string // the name that Prometheus uses in error messages
	field string // the name of the label or annotation
	text  string
}

// program is a parsed alert template, instrumented so that the time and memory it uses count
// against resource limits while it runs.
type program struct {
	template *texttemplate.Template
	// step is the cost of one pass through the template. It is charged for every loop iteration and
	// template call, so no part of the template runs twice without being charged.
	step        time.Duration
	used        map[string]bool // names of the functions that the template calls
	nesting     int
	loops       int // greatest nesting depth of loops
	openLoops   int // loops around the node that is being instrumented
	stringCalls int // number of places that may call a String method
}

// compile parses an alert template, and inserts function calls into it that enforce resource limits
// when the template is executed.
func compile(name, text string) (*program, error) {
	trees, err := parseText(name, text)
	if err != nil {
		return nil, fmt.Errorf("error parsing template %v: %w", name, err)
	}
	parsed := texttemplate.New(name).Option("missingkey=zero")
	for treeName, tree := range trees {
		if _, err := parsed.AddParseTree(treeName, tree); err != nil {
			return nil, fmt.Errorf("error parsing template %v: %w", name, err)
		}
	}

	p := &program{template: parsed, step: iterationTime + time.Duration(len(text))*byteTime, used: map[string]bool{}}
	variables := countVariables(text)
	p.step += time.Duration(variables*variables) * variablePairTime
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
			p.openLoops++
			p.loops = max(p.loops, p.openLoops)
			p.branch(&node.BranchNode, depth+1)
			p.openLoops--
			node.List.Nodes = slices.Insert(node.List.Nodes, 0, parse.Node(action(iterationFunction)))
		case *parse.BreakNode, *parse.ContinueNode:
			p.step += time.Duration(p.openLoops*depth) * jumpTime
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
		for j, argument := range command.Args {
			command.Args[j] = p.argument(argument, depth)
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
		if _, names := splitChain(command.Args[0]); len(names) > 0 && (i > 0 || len(command.Args) > 1) {
			commands = append(commands, call(checkFunction))
		}
	}
	pipe.Cmds = commands
}

// argument instruments an operand, and returns the node that replaces it.
func (p *program) argument(node parse.Node, depth int) parse.Node {
	switch node := node.(type) {
	case *parse.IdentifierNode:
		p.used[node.Ident] = true
	case *parse.PipeNode:
		p.pipe(node, depth+1)
	case *parse.ChainNode:
		node.Node = p.argument(node.Node, depth+1)
	}

	receiver, names := splitChain(node)
	p.step += time.Duration(len(names)) * functionTime // Each name may be a method.
	for i, name := range names {
		if name == "String" {
			p.stringCalls++
		}
		if unlistedMembers()[name] {
			// The remaining names need no check, because a label value has no fields or methods.
			quoted := &parse.StringNode{NodeType: parse.NodeString, Quoted: strconv.Quote(name), Text: name}
			return chain(action(labelsFunction, quoted, chain(receiver, names[:i])).Pipe, names[i:])
		}
	}
	return node
}

// splitChain splits an operand such as $x.A.B into its receiver and the names that follow. Each name
// may be a field, a method or a map key.
func splitChain(node parse.Node) (receiver parse.Node, names []string) {
	switch node := node.(type) {
	case *parse.FieldNode:
		return &parse.DotNode{NodeType: parse.NodeDot, Pos: node.Pos}, node.Ident
	case *parse.VariableNode:
		return &parse.VariableNode{NodeType: parse.NodeVariable, Pos: node.Pos, Ident: node.Ident[:1]}, node.Ident[1:]
	case *parse.ChainNode:
		return node.Node, node.Field
	}
	return node, nil
}

// chain is the inverse of splitChain.
func chain(receiver parse.Node, names []string) parse.Node {
	if len(names) == 0 {
		return receiver
	}
	return &parse.ChainNode{NodeType: parse.NodeChain, Pos: receiver.Position(), Node: receiver, Field: names}
}

func call(function string, args ...parse.Node) *parse.CommandNode {
	args = append([]parse.Node{parse.NewIdentifier(function)}, args...)
	return &parse.CommandNode{NodeType: parse.NodeCommand, Args: args}
}

func action(function string, args ...parse.Node) *parse.ActionNode {
	return &parse.ActionNode{
		NodeType: parse.NodeAction,
		Pipe:     &parse.PipeNode{NodeType: parse.NodePipe, Cmds: []*parse.CommandNode{call(function, args...)}},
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

	a.stringCalls = p.stringCalls
	step := func() (string, error) { return "", cmp.Or(a.spend(p.step, 0), a.chargeStringCalls()) }
	depth := 0
	metered := texttemplate.FuncMap{
		iterationFunction: step,
		enterFunction: func() (string, error) {
			if depth++; depth > maxDepth {
				return "", a.fail("template calls exceed the depth limit of %d", maxDepth)
			}
			// Assume that each call is at the deepest point of its caller.
			if depth*p.nesting > maxNesting || depth*p.loops > maxLoops {
				return "", a.fail("template nesting exceeds the limit of %d levels or %d loops", maxNesting, maxLoops)
			}
			return step()
		},
		leaveFunction: func() (string, error) {
			depth--
			return "", a.chargeStringCalls() // The caller continues, and a query may have found a larger histogram.
		},
		labelsFunction: a.requireLabels,
		checkFunction:  a.check,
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
		unwinding := time.Duration(min(depth*p.loops, maxLoops)*min(depth*p.nesting, maxNesting)) * unwindTime
		err = cmp.Or(a.spend(unwinding, 0), err)
		return "", fmt.Errorf("error executing template %v: %w", p.template.Name(), err)
	}
	return strings.Clone(out.text.String()), nil // The builder has spare capacity.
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
	// The text may be a histogram, whose empty buckets take time but produce no output.
	cost := time.Duration(len(b))*byteTime + time.Duration(o.budget.buckets)*bucketTime
	if err := o.budget.spend(cost, len(b)); err != nil {
		return 0, err
	}
	return o.text.Write(b)
}
