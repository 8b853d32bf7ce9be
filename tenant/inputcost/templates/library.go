package templates

import (
	"fmt"
	"go/token"
	htmltemplate "html/template"
	"slices"
	"strconv"
	"strings"
	"sync"
	texttemplate "text/template"
	"text/template/parse"
	"time"

	amtemplate "github.com/prometheus/alertmanager/template"
)

const (
	maxFileBytes   = 256 << 10 // of one notification template
	maxDefinitions = 1000      // in a Library
	// maxTreeNesting limits the nesting in one definition. Quoting a node in an error takes quadratic time.
	maxTreeNesting = 200

	// These constants are the cost of an operand or a statement, including the calls that meter it.
	nodeBytes = 400
	nodeTime  = time.Microsecond
)

// These functions are inserted into notification templates. Each returns its last argument.
const (
	methodFunction  = "duramen_method"  // receives the receiver of a possible method call
	printFunction   = "duramen_print"   // receives a value that is about to be printed
	compareFunction = "duramen_compare" // receives an operand of a builtin that cannot be wrapped
	rangeFunction   = "duramen_range"   // receives the collection of a loop
)

// dataFields lists names that are fields of the notification data, and never methods. They need no check.
var dataFields = []string{"Alerts", "Annotations", "EndsAt", "Labels", "Name", "StartsAt", "Status", "Value"}

// Library holds the parsed template files of an Alertmanager configuration. The zero value has only
// Alertmanager's default templates. After the last call of Add, a Library is safe for concurrent use.
type Library struct {
	definitions map[string]*definition
	bytes       int64
}

// definition is a named notification template, with the calls that meter it.
type definition struct {
	tree           *parse.Tree
	empty          bool
	calls          []string // names of templates
	bytes          int
	nesting, loops int
	variables      int // upper bound for the number of declarations
}

// defaultDefinitions returns Alertmanager's default templates.
var defaultDefinitions = sync.OnceValue(func() map[string]*definition {
	var text *texttemplate.Template
	_, err := amtemplate.FromGlobs(nil, func(t *texttemplate.Template, _ *htmltemplate.Template) { text = t })
	if err != nil {
		panic(err) // The templates are embedded in the binary.
	}
	all := map[string]*definition{}
	for _, t := range text.Templates() {
		if t.Name() != "" {
			all[t.Name()] = newDefinition(t.Tree, 0)
		}
	}
	return all
})

// ParseBytes returns an upper bound for the memory that Library.Add needs for a text.
func ParseBytes(text string) int64 {
	p := meteredTemplate{text: text[:min(len(text), maxFileBytes)] + "}}"}
	return 2 * int64(p.parsedBytes())
}

// Add parses a template file. Its definitions replace earlier definitions, unless they are empty.
func (l *Library) Add(name, text string) error {
	if len(text) > maxFileBytes {
		return fmt.Errorf("template has %d bytes, which exceeds the limit of %d", len(text), maxFileBytes)
	}
	if err := checkVariables(text); err != nil {
		return err
	}
	trees, err := parseTrees(name, text, notificationFunctionNames())
	if err != nil {
		return err
	}

	if l.definitions == nil {
		l.definitions = map[string]*definition{}
	}
	l.bytes += int64(len(text))
	variables := countVariables(text)
	for name, tree := range trees {
		d := newDefinition(tree, variables)
		if d.nesting > maxTreeNesting || d.loops > maxLoops {
			return fmt.Errorf("template nesting exceeds the limit of %d levels or %d loops", maxTreeNesting, maxLoops)
		}
		if !d.empty || l.lookup(name) == nil {
			l.definitions[name] = d
			l.bytes += int64(d.bytes)
		}
		if len(l.definitions) > maxDefinitions {
			return fmt.Errorf("templates exceed the limit of %d definitions", maxDefinitions)
		}
	}
	return nil
}

// Bytes estimates the memory that the library retains.
func (l *Library) Bytes() int64 { return l.bytes }

func (l *Library) lookup(name string) *definition {
	if d := l.definitions[name]; d != nil {
		return d
	}
	return defaultDefinitions()[name]
}

// newDefinition instruments tree. Unlike in a rule's template, an iteration is charged only for the body
// of its loop, because a long template may loop over thousands of alerts.
func newDefinition(tree *parse.Tree, variables int) *definition {
	d := &definition{tree: tree, empty: parse.IsEmptyTree(tree.Root), variables: variables, bytes: treeBytes}
	cost := d.list(tree.Root, 0, 0)
	enter := silentCall(enterFunction, int(cost), d.nesting, d.loops)
	tree.Root.Nodes = append(slices.Insert(tree.Root.Nodes, 0, enter), silentCall(leaveFunction))
	return d
}

// list instruments a list of nodes. It returns the cost of one pass, without the bodies of loops.
func (d *definition) list(list *parse.ListNode, depth, loops int) (cost time.Duration) {
	d.nesting, d.loops = max(d.nesting, depth), max(d.loops, loops)
	if list == nil || depth > maxTreeNesting {
		return 0
	}
	depth++
	for _, node := range list.Nodes {
		d.bytes += nodeBytes
		cost += nodeTime
		switch node := node.(type) {
		case *parse.TextNode:
			d.bytes += len(node.Text)
		case *parse.ActionNode:
			cost += d.pipe(node.Pipe, depth)
			// Package html/template requires these two escapers to be last.
			last := functionOf(node.Pipe.Cmds[len(node.Pipe.Cmds)-1])
			if len(node.Pipe.Decl) == 0 && last != "html" && last != "urlquery" {
				node.Pipe.Cmds = append(node.Pipe.Cmds, call(printFunction))
			}
		case *parse.IfNode:
			cost += d.pipe(node.Pipe, depth) + max(d.list(node.List, depth, loops), d.list(node.ElseList, depth, loops))
		case *parse.WithNode:
			cost += d.pipe(node.Pipe, depth) + max(d.list(node.List, depth, loops), d.list(node.ElseList, depth, loops))
		case *parse.RangeNode:
			d.bytes += 2 * nodeBytes
			head := d.pipe(node.Pipe, depth) // Each iteration assigns the variables again.
			cost += head + d.list(node.ElseList, depth, loops+1)
			body := d.list(node.List, depth, loops+1)
			node.Pipe.Cmds = append(node.Pipe.Cmds, call(rangeFunction))
			node.List.Nodes = slices.Insert(node.List.Nodes, 0, silentCall(iterationFunction, int(head+body)))
		case *parse.BreakNode, *parse.ContinueNode:
			cost += time.Duration(loops*depth) * jumpTime
		case *parse.TemplateNode:
			d.calls = append(d.calls, node.Name)
			cost += d.pipe(node.Pipe, depth) + time.Duration(len(node.Name))
		}
	}
	return cost
}

func (d *definition) pipe(pipe *parse.PipeNode, depth int) (cost time.Duration) {
	d.nesting = max(d.nesting, depth)
	if pipe == nil || depth > maxTreeNesting {
		return 0
	}
	for _, variable := range pipe.Decl {
		cost += d.lookupTime(variable)
	}

	commands := make([]*parse.CommandNode, 0, len(pipe.Cmds))
	for i, command := range pipe.Cmds {
		var check string
		switch functionOf(command) {
		case "eq", "ne", "lt", "le", "gt", "ge", "index":
			check = compareFunction
		case "html", "urlquery": // Package html/template passes the operands to its own functions first.
			check = printFunction
		}
		for j := range command.Args {
			cost += d.operand(&command.Args[j], depth)
			if check != "" && j > 0 {
				command.Args[j] = action(check, command.Args[j]).Pipe
			}
		}
		if check != "" && i > 0 {
			commands = append(commands, call(check))
		}
		commands = append(commands, command)
	}
	pipe.Cmds = commands
	return cost
}

// operand instruments an operand in place, and returns the cost of evaluating it.
func (d *definition) operand(operand *parse.Node, depth int) time.Duration {
	d.bytes += nodeBytes
	cost := nodeTime
	switch node := (*operand).(type) {
	case *parse.PipeNode:
		cost += d.pipe(node, depth+1)
	case *parse.ChainNode:
		cost += d.operand(&node.Node, depth+len(node.Field))
	case *parse.VariableNode:
		cost += d.lookupTime(node)
	case *parse.NumberNode: // The interpreter scans the text to choose a type.
		cost += time.Duration(len(node.Text)) * scanTime
	}

	receiver, names := splitChain(*operand)
	if d.nesting = max(d.nesting, depth+len(names)); d.nesting > maxTreeNesting {
		return 0
	}
	start := 0
	for i, name := range names {
		d.bytes += valueSize
		cost += nodeTime + time.Duration(len(name))
		if token.IsExported(name) && !slices.Contains(dataFields, name) {
			d.bytes += nodeBytes
			quoted := &parse.StringNode{NodeType: parse.NodeString, Quoted: strconv.Quote(name), Text: name}
			checked := action(methodFunction, quoted, chain(receiver, names[start:i])).Pipe
			checked.Pos = receiver.Position()
			receiver, start = checked, i
			*operand = chain(receiver, names[start:])
		}
	}
	return cost
}

// lookupTime returns the cost of comparing the name of a variable with all declarations.
func (d *definition) lookupTime(variable *parse.VariableNode) time.Duration {
	return time.Duration(d.variables*(4+len(variable.Ident[0])/8)) * variablePairTime
}

// functionOf returns the name of the function that a command calls, or "".
func functionOf(command *parse.CommandNode) string {
	if function, ok := command.Args[0].(*parse.IdentifierNode); ok {
		return function.Ident
	}
	return ""
}

// silentCall returns {{if function args}}{{end}}. In an HTML script, a plain action would print quotes.
func silentCall(function string, args ...int) parse.Node {
	var numbers []parse.Node
	for _, n := range args {
		numbers = append(numbers,
			&parse.NumberNode{NodeType: parse.NodeNumber, IsInt: true, Int64: int64(n), Text: strconv.Itoa(n)})
	}
	return &parse.IfNode{BranchNode: parse.BranchNode{
		NodeType: parse.NodeIf, Pipe: action(function, numbers...).Pipe,
		List: &parse.ListNode{NodeType: parse.NodeList},
	}}
}

// notificationFunctionNames returns notificationFunctions in the format of the template parser.
var notificationFunctionNames = sync.OnceValue(func() map[string]any {
	names := map[string]any{}
	for name := range strings.FieldsSeq(notificationFunctions) {
		names[name] = true
	}
	return names
})
