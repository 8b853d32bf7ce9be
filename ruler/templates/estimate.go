package templates

import (
	"regexp"
	"text/template/parse"

	"github.com/prometheus/prometheus/promql"
)

const (
	// typicalInputSize is the assumed size in bytes of an alert's labels, for estimating the output
	// size of a template. The output of a template without loops or expensive functions grows at
	// most linearly with that size.
	typicalInputSize = 256
	// maxSimpleText and maxSimpleOutput limit the templates that Prometheus may expand without
	// resource limits. They are the maximum sizes in bytes of the template text, and of its output
	// for a typical alert.
	maxSimpleText   = 4 << 10
	maxSimpleOutput = 16 << 10
	// maxScalarSize is the maximum length in bytes of a formatted number, time or duration.
	maxScalarSize = 40
	// unbounded is the size estimate of a template construct, such as a loop, whose cost cannot be
	// bounded in advance. A template that contains one must run with resource limits.
	unbounded = 1 << 40
)

// growthFactor returns the maximum ratio of a template function's output size to its input size.
// The "bounded" result is false if no maximum is known, in which case the template must run with
// resource limits.
func growthFactor(function string) (times int, bounded bool) {
	switch function {
	case "humanize", "humanize1024", "humanizeDuration", "humanizePercentage", "humanizeTimestamp", "toTime",
		"toDuration", "now",
		"parseDuration", "eq", "ne", "lt", "le", "gt", "ge", "not", "len":
		return 0, true
	case "and", "or", "index", "slice", "stripPort", "stripDomain", "safeHtml":
		return 1, true
	case "print", "println":
		return 2, true
	case "toUpper", "toLower", "title", "urlquery", "urlQueryEscape":
		return 3, true
	case "html", "js":
		return 6, true
	case "printf": // Applies only to simple formats, such as "%.2f" or "%q".
		return 12, true
	}
	return 0, false
}

// simpleFormat matches printf formats that print each argument once and with little padding.
var simpleFormat = regexp.MustCompile(`^([^%]|%%|%[-+# 0]?[0-9]?(\.[0-9])?[a-zA-Z])*$`)

// inputSize estimates the size in bytes of an alert's labels and value when they are printed as
// text in a template.
func inputSize(s promql.Sample) int {
	size := s.Metric.ByteSize() + maxScalarSize
	if s.H != nil {
		size += maxScalarSize * uint64(len(s.H.PositiveBuckets)+len(s.H.NegativeBuckets)+len(s.H.CustomValues)+4)
	}
	return int(size)
}

// sizeEstimator computes an upper bound for the output size of a template for a typical alert. It
// sums the output of all branches, and assumes that each node runs at most once. It therefore
// reports no bound for loops, template calls, methods with arguments, and functions whose result
// can be arbitrarily large.
type sizeEstimator struct {
	variables map[string]int
	dot       int // upper bound for the size of dot
	depth     int
}

func (m *sizeEstimator) list(list *parse.ListNode) int {
	if list == nil {
		return 0
	}
	if m.depth++; m.depth > maxNesting {
		return unbounded
	}
	size := 0
	for _, node := range list.Nodes {
		switch node := node.(type) {
		case *parse.TextNode:
			size += len(node.Text)
		case *parse.ActionNode:
			size += m.pipe(node.Pipe)
		case *parse.IfNode:
			size += m.pipe(node.Pipe) + m.list(node.List) + m.list(node.ElseList)
		case *parse.WithNode:
			with := m.pipe(node.Pipe)
			m.dot = max(m.dot, with)
			size += with + m.list(node.List) + m.list(node.ElseList)
		case *parse.CommentNode:
		default:
			size = unbounded
		}
		size = min(size, unbounded)
	}
	m.depth--
	return size
}

func (m *sizeEstimator) pipe(pipe *parse.PipeNode) int {
	if m.depth++; m.depth > maxNesting {
		return unbounded
	}
	size := 0
	for i, command := range pipe.Cmds {
		size = m.command(command, size, i > 0)
	}
	for _, variable := range pipe.Decl {
		m.variables[variable.Ident[0]] = max(m.variables[variable.Ident[0]], size)
	}
	m.depth--
	return size
}

// command estimates the result size, in bytes, of one command in a template pipeline. piped is the
// size of the value that the previous command passes to it.
func (m *sizeEstimator) command(command *parse.CommandNode, piped int, isPiped bool) int {
	function, ok := command.Args[0].(*parse.IdentifierNode)
	if !ok {
		if isPiped || len(command.Args) > 1 {
			return unbounded
		}
		return m.argument(command.Args[0])
	}

	times, bounded := growthFactor(function.Ident)
	if function.Ident == "printf" {
		format, ok := command.Args[min(1, len(command.Args)-1)].(*parse.StringNode)
		bounded = ok && simpleFormat.MatchString(format.Text)
	}
	for _, argument := range command.Args[1:] {
		piped += m.argument(argument)
	}
	if !bounded || piped >= unbounded {
		return unbounded
	}
	return min(times*piped+maxScalarSize, unbounded)
}

func (m *sizeEstimator) argument(node parse.Node) int {
	switch node := node.(type) {
	case *parse.StringNode:
		return len(node.Text)
	case *parse.PipeNode:
		return m.pipe(node)
	case *parse.ChainNode:
		return m.argument(node.Node)
	case *parse.DotNode, *parse.FieldNode:
		return m.dot
	case *parse.VariableNode:
		return max(m.variables[node.Ident[0]], typicalInputSize)
	case *parse.IdentifierNode:
		return m.command(&parse.CommandNode{Args: []parse.Node{node}}, 0, false)
	default: // a number, true, false or nil
		return maxScalarSize
	}
}
