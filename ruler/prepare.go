package ruler

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/internal/admission"
	"github.com/duramendb/duramen/internal/memaccount"
	"github.com/duramendb/duramen/ruler/rulememory"
)

const (
	// maxParsers limits the expressions that all tenants together parse for loading at a time.
	maxParsers = 4
	// maxAnalysisTime limits the parsing of one group, and maxMatchTime the search for the inputs of one rule.
	// The remaining rules then depend on all rules of their group, which is the order that Prometheus uses.
	maxAnalysisTime = 10 * time.Second
	maxMatchTime    = 100 * time.Millisecond
)

// preparation is work on a group's rules whose cost the tenant controls. A worker calls it with g.mu held, and
// it releases the lock while it works. Meanwhile, the group starts no evaluation and no other preparation.
type preparation func(ctx context.Context)

// denial is a definition that does not fit into the tenant's memory account.
type denial struct {
	definition

	missingBytes int64
	err          error
	logged       bool
}

// reloadRules is the preparation that loads the current definition again.
func (g *group) reloadRules(ctx context.Context) {
	g.memory.Force(min(g.memory.Bytes(), loadedBytes(g.definition)))
	if l, ok := g.loadUnlocked(ctx, g.definition); ok {
		g.apply(g.definition, l)
	}
}

// loadChange is the preparation that switches to the next definition. If that does not fit, the current
// rules continue.
func (g *group) loadChange(ctx context.Context) {
	def := g.changes[0]
	n, err := loadedBytes(def), def.OmittedError()
	if def.BuiltIn {
		n = 0
	}
	if def.deleted {
		g.memory.Force(n)
	} else if err == nil {
		err = g.memory.Resize(n)
	}

	g.denied = nil
	if err != nil {
		g.denied = &denial{definition: def, missingBytes: n - g.memory.Bytes(), err: fmt.Errorf(
			"this version of the rule group is not loaded: %w", err)}
		if g.definition.deleted { // The group was created again, so it must not exit.
			g.apply(def, g.blankRules(def))
		}
	} else if l, ok := g.loadUnlocked(ctx, def); ok {
		g.apply(g.changes[0], l) // Its version may have changed meanwhile.
	}
	if g.changes = slices.Delete(g.changes, 0, 1); len(g.changes) <= 1 {
		g.superseded.Release()
	}
}

func loadedBytes(def definition) int64 {
	if def.deleted {
		return def.Bytes() // The store no longer charges the group, which stays until its series are stale.
	}
	return def.LoadedBytes()
}

// loadUnlocked returns false if the group was stopped or deleted.
func (g *group) loadUnlocked(ctx context.Context, def definition) (loadedRules, bool) {
	ctx, g.cancelLoad = context.WithCancel(ctx)
	defer g.cancelLoad()
	g.mu.Unlock()
	defer g.mu.Lock()
	l, err := g.load(ctx, def)
	return l, err == nil
}

// retryDenied schedules a denied definition again if it fits now. The store retries an omitted definition.
// The caller must hold g.mu.
func (g *group) retryDenied() {
	if g.denied == nil || g.denied.OmittedBytes > 0 || len(g.changes) > 0 {
		return
	}
	if g.opts.Accounts.Available(g.tenant, memaccount.Rules) >= g.denied.missingBytes {
		g.changes = append(g.changes, g.denied.definition)
	}
}

// analysis holds the formatted expression of a rule, and its inputs. See task.inputs.
type analysis struct {
	expr     string
	inputs   []int32
	readsAll bool
}

// analyze parses the rules of a group, as far as time and memory allow. It adds the results to g.memory.
func (g *group) analyze(ctx context.Context, spec *rulefmt.RuleGroup) []analysis {
	outputs := producers{}
	outputs.add(spec, "")
	all, texts := make([]analysis, len(spec.Rules)), make([]string, len(spec.Rules))
	for i, rule := range spec.Rules {
		all[i], texts[i] = analysis{expr: rule.Expr, readsAll: true}, rule.Expr
	}
	g.parseEach(ctx, texts, func(ctx context.Context, i int, parsed parser.Expr) {
		a := analysis{expr: texts[i]}
		if parsed != nil {
			a.inputs, a.readsAll = outputs.inputRules(ctx, parsed)
			if formatted := parsed.String(); formatted != a.expr {
				a.expr = formatted
			}
		}
		const prepaid = 128 // by Group.LoadedBytes
		if g.memory.Grow(int64(max(0, 4*cap(a.inputs)+len(a.expr)-len(texts[i])-prepaid))) == nil {
			all[i] = a
		}
	})
	return all
}

// parseEach passes the syntax tree of each text to use, or nil if the text is invalid. It skips the texts for
// which there is no time or no memory. Tenants take turns after each text.
func (g *group) parseEach(ctx context.Context, texts []string, use func(context.Context, int, parser.Expr)) {
	scratch := rulememory.NewScratch(g.opts.Accounts, g.tenant, memaccount.Queries, memaccount.Rules)
	defer scratch.Shrink(0)
	var spent time.Duration
	for i := 0; i < len(texts) && spent < maxAnalysisTime && ctx.Err() == nil; i++ {
		if n := rulememory.ParsedBytes(texts[i]); scratch.Reserve(n, n) != nil {
			continue
		}
		release, err := g.parseLimiter.Acquire(ctx, admission.Request{Tenant: g.tenant})
		if err != nil {
			return
		}
		start := time.Now()
		parsed, err := g.opts.Parser.ParseExpr(texts[i])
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

// findInputGroups is the preparation that sets task.inputGroups.
func (g *group) findInputGroups(ctx context.Context) {
	all, key := g.tenantRules, groupKey(g.tenant, g.definition.Group)
	var texts []string
	for _, rule := range g.rules.Rules() {
		texts = append(texts, rule.Query().String())
	}
	found := make([][]string, len(texts))

	g.mu.Unlock()
	g.inputMemory.Release()
	if release, err := g.loadLimiter.Acquire(ctx, admission.Request{Tenant: g.tenant}); err == nil {
		outputs := all.producers()
		g.parseEach(ctx, texts, func(ctx context.Context, i int, parsed parser.Expr) {
			if parsed == nil {
				return
			}
			if keys := outputs.inputGroups(ctx, parsed, key); g.inputMemory.Grow(16*int64(cap(keys))) == nil {
				found[i] = keys
			}
		})
		release()
	}
	g.mu.Lock()

	for i, keys := range found {
		g.tasks[i].inputGroups = keys
	}
	g.hasInputGroups, g.needsInputGroups = true, false
}
