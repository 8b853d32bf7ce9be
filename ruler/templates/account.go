package templates

import (
	"fmt"
	"time"
)

// Limits of one template, of one expansion, and of one evaluation of a rule. The labels and the
// annotations of a rule each have the whole rule budget, so annotations cannot change alert identities.
const (
	maxText    = 64 << 10 // bytes of a definition, of a result, and of each value on the way
	maxNesting = 1000     // of branches and brackets
	maxDepth   = 20       // of templates that call templates

	expansionTime    = time.Second
	expansionBytes   = 16 << 20
	expansionQueries = 1000

	ruleTime    = 10 * time.Second
	ruleBytes   = 64 << 20
	ruleQueries = 100_000
	// ruleQueryTime is real time. It bounds how long slow template queries delay the alerts.
	ruleQueryTime = 30 * time.Second

	// maxTexts limits the labels and the annotations of a rule. Prometheus parses each of them again
	// for every alert, and that cannot be interrupted.
	maxTexts = 64
	// harmlessLabelBytes limits the estimated size of all labels of a rule that Prometheus expands.
	harmlessLabelBytes = 2 << 10
)

// What things cost at most on a usual core, rounded up.
const (
	textTime     = 35 * time.Microsecond // an expansion, before its text is looked at
	turnTime     = 5 * time.Microsecond
	functionTime = time.Microsecond
	byteTime     = 40 * time.Nanosecond
	// comparisonTime is that of two values of maxText.
	comparisonTime = 5 * time.Microsecond
	// sampleSize is what a text's copy of a sample takes beside its labels.
	sampleSize = 400
)

// account has what may still be used. Time is reckoned by what things cost, not read from a clock, so that a text, and with it the
// identity of an alert, is the same on every process and under every load.
type account struct {
	parent  *account // pays as well, if there is one
	time    time.Duration
	bytes   int
	queries int
	err     error // the first refusal; nothing is allowed after it
}

// spend takes time and memory from the account. Its error ends the expansion.
func (a *account) spend(cost time.Duration, size int) error {
	a.time -= cost
	a.bytes -= size
	if a.parent != nil && a.err == nil {
		a.err = a.parent.spend(cost, size)
	}
	if a.time < 0 {
		return a.refuse("it takes too long")
	}
	if a.bytes < 0 {
		return a.refuse("it needs too much memory")
	}
	return a.err
}

// query takes a query from the account.
func (a *account) query() error {
	a.queries--
	if a.parent != nil && a.err == nil {
		a.err = a.parent.query()
	}
	if a.queries < 0 {
		return a.refuse("it asks too many queries")
	}
	return a.err
}

func (a *account) refuse(format string, args ...any) error {
	if a.err == nil {
		a.err = fmt.Errorf(format, args...)
	}
	return a.err
}
