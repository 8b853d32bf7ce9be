package ruler

import (
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/faketime"
)

// An alert is restored only if its stored series has exactly the alert's labels.
func TestAlertKeepsFiringAcrossRestartWithAnyLabel(t *testing.T) {
	for name, text := range map[string]string{
		"empty text":        "",
		"long text":         strings.Repeat("a", 500),
		"template":          "{{ $labels.job }}-1",
		"empty output":      "{{ $labels.missing }}",
		"template in value": `{{ "{{ 1 }}" }}`,
		"failing template":  `{{ humanize "a" }}`,
	} {
		for _, label := range []string{"job", "team"} {
			t.Run(name+"/"+label, func(t *testing.T) {
				faketime.Test(t, func(t *testing.T) {
					w := newTestEnv(t)
					group := groupOf(rulefmt.Rule{
						Alert: "A", Expr: `label_replace(vector(1), "job", "a", "", "")`,
						For: model.Duration(20 * time.Minute), Labels: map[string]string{label: text},
					})
					group.Interval = model.Duration(time.Minute)
					w.define(group)
					m := w.startMember("a", w.dir())
					w.sleep(30 * time.Minute) // A restart repeats recent evaluations.
					before := m.ruler.Groups(testTenant)[0].Rules[0]

					m.stop()
					m = w.startMember("a", m.dir)
					w.sleep(5 * time.Minute)
					after := m.ruler.Groups(testTenant)[0].Rules[0]
					require.Equal(t, "firing", after.State)
					require.WithinDuration(t, *before.Alerts[0].ActiveAt, *after.Alerts[0].ActiveAt, 0)
				})
			})
		}
	}
}

func TestUnreadableAlertStateIsReported(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.statesErr = errkind.New(errkind.Unprocessable, "too many series")
		w.define(groupOf(rulefmt.Rule{Alert: "A", Expr: "vector(1)"}))
		m := w.startMember("a", w.dir())
		w.sleep(3 * time.Minute)
		require.Len(t, w.firingSpans("A"), 1)
		require.Positive(t, testutil.ToFloat64(m.ruler.metrics.incomplete))
	})
}
