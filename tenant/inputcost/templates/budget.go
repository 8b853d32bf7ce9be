package templates

import (
	"fmt"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
)

// These constants limit the resources that alert templates may use: per template, per expansion and
// per rule evaluation. A rule's labels and its annotations have separate budgets. With a shared
// budget, expensive annotations could make a label template fail, and the changed label would
// create a different alert.
const (
	maxText    = 64 << 10 // bytes of a template, of its output, and of each intermediate value
	maxNesting = 1000     // nesting depth of control structures and parentheses
	maxDepth   = 20       // depth of nested template calls
	// maxLoops limits the nesting depth of loops. The interpreter reports an error with a panic, which each
	// enclosing loop recovers and raises again. That takes quadratic time and cannot be canceled.
	maxLoops = 40
	// maxVariables limits the uses of variables in a template. The parser and the interpreter search
	// all declarations for each use.
	maxVariables = 1000

	expansionTime    = time.Second
	expansionBytes   = 16 << 20
	expansionQueries = 1000

	ruleTime    = 10 * time.Second
	ruleQueries = 100_000
	// ruleQueryTime bounds how long slow template queries can delay a rule's alerts. Unlike the
	// other time limits, it is measured in wall-clock time.
	ruleQueryTime = 30 * time.Second

	// maxTemplates limits the number of labels and the number of annotations of a rule. Prometheus
	// parses each template again for every alert, and parsing cannot be interrupted.
	maxTemplates = 64
	// maxPlainBytes limits the total size of a rule's labels, and of its annotations, that Prometheus
	// copies into each alert without metering. Texts of up to maxScalarSize bytes do not count.
	maxPlainBytes = 2 << 10
	// maxScalarSize is the maximum length in bytes of a formatted number, time or duration.
	maxScalarSize = 40
)

// These constants are upper estimates of the cost of template operations on a typical CPU core.
const (
	setupTime     = 35 * time.Microsecond // fixed cost of one expansion
	iterationTime = 5 * time.Microsecond
	functionTime  = time.Microsecond
	byteTime      = 40 * time.Nanosecond
	// comparisonTime is the cost of comparing two values of maxText bytes.
	comparisonTime = 5 * time.Microsecond
	// variablePairTime, times the square of the uses of variables, is the cost of their lookups.
	variablePairTime = time.Nanosecond
	// unwindTime, times the depth of loops and the nesting depth, is the cost of an error. See maxLoops.
	unwindTime = 10 * time.Microsecond
	// jumpTime is like unwindTime for the actions break and continue, which also panic.
	jumpTime = time.Microsecond
	// bucketTime is the cost of visiting a bucket of a histogram, and bucketSize is its printed size.
	bucketTime = 60 * time.Nanosecond
	bucketSize = 2 * maxScalarSize
	// sampleSize is the memory in bytes that a template's copy of a query result sample uses,
	// excluding its labels.
	sampleSize = 400
)

// costBudget tracks how much time and memory, and how many queries, the expansion of alert
// templates may still use. Time is estimated instead of measured, so that a template gives the same
// output on every ruler and under any load. This matters because templated labels identify an
// alert.
type costBudget struct {
	parent  *costBudget  // optional enclosing budget that is also charged
	memory  *memoryMeter // if set, it replaces the limit in bytes
	time    time.Duration
	bytes   int
	queries int
	err     error // first exceeded limit; all later operations fail with it

	buckets     int // number of buckets of the largest histogram that the template has received
	stringCalls int // see program.stringCalls
}

// receive records that the template has access to h, which may be nil.
func (a *costBudget) receive(h *histogram.FloatHistogram) {
	if h != nil {
		a.buckets = max(a.buckets, len(h.PositiveBuckets)+len(h.NegativeBuckets))
	}
}

// chargeStringCalls charges the String calls of one pass through the template in advance. Methods
// cannot be wrapped like functions, so it assumes that each call prints the largest histogram.
func (a *costBudget) chargeStringCalls() error {
	size := a.stringCalls * a.buckets * bucketSize
	return a.spend(time.Duration(size)*byteTime, size)
}

// spend counts the given time and memory against the limits for expanding an alert template. If it
// returns an error, the expansion must stop.
func (a *costBudget) spend(cost time.Duration, size int) error {
	a.time -= cost
	if a.memory == nil {
		a.bytes -= size
	} else if a.err == nil {
		a.err = a.memory.add(size)
	}
	if a.parent != nil && a.err == nil {
		a.err = a.parent.spend(cost, size)
	}
	if a.time < 0 {
		return a.fail("template execution time limit exceeded")
	}
	if a.bytes < 0 {
		return a.fail("template memory limit exceeded")
	}
	return a.err
}

// query counts one PromQL query that an alert template runs. It returns an error if the limit on
// the number of queries is exceeded.
func (a *costBudget) query() error {
	a.queries--
	if a.parent != nil && a.err == nil {
		a.err = a.parent.query()
	}
	if a.queries < 0 {
		return a.fail("template query limit exceeded")
	}
	return a.err
}

// fail records that a template expansion exceeded a resource limit. Only the first such error is
// kept, and fail always returns that error.
func (a *costBudget) fail(format string, args ...any) error {
	if a.err == nil {
		a.err = fmt.Errorf(format, args...)
	}
	return a.err
}
