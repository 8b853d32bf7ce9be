package ruler

import (
	"context"
	"time"

	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/tenant/budget/rulememory"
)

const (
	// maxParsers limits the expressions that all tenants together parse for loading at a time.
	maxParsers = 4
	// maxAnalysisTime limits the parsing of one group, and maxMatchTime the search for the inputs of one rule.
	// The remaining rules then depend on all rules of their group, which is the order that Prometheus uses.
	maxAnalysisTime = 10 * time.Second
	maxMatchTime    = 100 * time.Millisecond
)

// analysis holds the formatted expression of a rule, and its inputs. See taskSpec.inputs.
type analysis struct {
	expr     string
	inputs   []int32
	readsAll bool
}

// analyze parses the rules of a group, as far as time and memory allow. It adds the results to l.memory.
func (l *loader) analyze(ctx context.Context, spec *rulefmt.RuleGroup) []analysis {
	outputs := producers{}
	outputs.add(spec, "")
	all, texts := make([]analysis, len(spec.Rules)), make([]string, len(spec.Rules))
	for i, rule := range spec.Rules {
		all[i], texts[i] = analysis{expr: rule.Expr, readsAll: true}, rule.Expr
	}
	l.parseEach(ctx, texts, func(ctx context.Context, i int, parsed parser.Expr) {
		a := analysis{expr: texts[i]}
		if parsed != nil {
			a.inputs, a.readsAll = outputs.inputRules(ctx, parsed)
			if formatted := parsed.String(); formatted != a.expr {
				a.expr = formatted
			}
		}
		const prepaid = 128 // by Group.LoadedBytes
		if l.memory.Grow(int64(max(0, 4*cap(a.inputs)+len(a.expr)-len(texts[i])-prepaid))) == nil {
			all[i] = a
		}
	})
	return all
}

// parseEach passes the syntax tree of each text to use, or nil if the text is invalid. It skips the texts for
// which there is no time or no memory. Tenants take turns after each text.
func (l *loader) parseEach(ctx context.Context, texts []string, use func(context.Context, int, parser.Expr)) {
	scratch := rulememory.NewScratch(l.opts.Accounts, l.tenant, memaccount.Queries, memaccount.Rules)
	defer scratch.Shrink(0)
	var spent time.Duration
	for i := 0; i < len(texts) && spent < maxAnalysisTime && ctx.Err() == nil; i++ {
		if n := rulememory.ParsedBytes(texts[i]); scratch.Reserve(n, n) != nil {
			continue
		}
		release, err := l.parseLimiter.Acquire(ctx, admission.Request{Tenant: l.tenant})
		if err != nil {
			return
		}
		start := time.Now()
		parsed, err := l.opts.Parser.ParseExpr(texts[i])
		if err != nil {
			parsed = nil // The evaluation reports the error.
		}
		matchCtx, cancel := context.WithTimeout(ctx, maxMatchTime)
		use(matchCtx, i, parsed)
		cancel()
		release()
		spent += time.Since(start)
	}
}

// findInputGroups sets loadedRule.inputGroups.
func (l *loader) findInputGroups(ctx context.Context) {
	all, key := l.tenantRules, groupKey(l.tenant, l.definition.Group)
	var texts []string
	for _, rule := range l.group.Rules() {
		texts = append(texts, rule.Query().String())
	}
	found := make([][]string, len(texts))

	l.mu.Unlock()
	l.inputMemory.Release()
	if release, err := l.loadLimiter.Acquire(ctx, admission.Request{Tenant: l.tenant}); err == nil {
		outputs := all.producers()
		l.parseEach(ctx, texts, func(ctx context.Context, i int, parsed parser.Expr) {
			if parsed == nil {
				return
			}
			if keys := outputs.inputGroups(ctx, parsed, key); l.inputMemory.Grow(16*int64(cap(keys))) == nil {
				found[i] = keys
			}
		})
		release()
	}
	l.mu.Lock()

	for i, keys := range found {
		l.rules[i].inputGroups = keys
	}
	l.hasInputGroups = true
}

// inputGroups returns the keys of the tenant's other rule groups whose results the rule at index i reads.
// It returns false if findInputGroups must run first.
func (l *loader) inputGroups(i int) (keys []string, known bool) {
	return l.rules[i].inputGroups, l.hasInputGroups || l.tenantRules == nil || l.unloaded != nil
}
