package rulesapi

import (
	"fmt"
	"net/url"
	"testing"

	"github.com/prometheus/prometheus/model/rulefmt"

	"github.com/duramendb/duramen/ruler"
	"github.com/duramendb/duramen/ruler/rulestore"
)

// BenchmarkRules lists 10,000 rules, and a page of them.
func BenchmarkRules(b *testing.B) {
	set, states := &rulestore.Set{Version: 1}, []ruler.GroupState(nil)
	for i := range 1000 {
		g := rulestore.Group{Namespace: fmt.Sprint(i % 20), RuleGroup: rulefmt.RuleGroup{Name: fmt.Sprint(i)}}
		s := ruler.GroupState{Namespace: g.Namespace, Name: g.Name, Version: 1}
		for j := range 10 {
			g.Rules = append(g.Rules,
				rulefmt.Rule{Alert: fmt.Sprint(j), Expr: `sum by (job) (rate(requests_total{code=~"5.."}[5m])) > 10`})
			s.Rules = append(s.Rules,
				ruler.RuleState{Name: fmt.Sprint(j), Query: "up", Health: "ok", State: "inactive"})
		}
		set.Groups, states = append(set.Groups, g), append(states, s)
	}
	a := newAPI(&definitions{set: set}, states)
	for name, form := range map[string]url.Values{"all": nil, "page": {"group_limit": {"40"}}} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				get(b, a, "rules", form)
			}
		})
	}
}
