package rulesapi

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	v1 "github.com/prometheus/prometheus/web/api/v1"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ruler"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/leasecheck"
)

func TestGroupsWithoutMemoryAreReported(t *testing.T) {
	set := testSet()
	set.Groups[1].OmittedBytes, set.Groups[1].Rules = 1, nil
	a := newAPI(&definitions{set: set}, []ruler.GroupState{{Namespace: "team b", Name: "late", LoadError: "full"}})
	_, body := get(t, a, "rules", nil)
	require.Contains(t, body, `"health":"err","lastError":"full"`)
	require.Contains(t, body, "no memory for the definition")
}

func TestResponsesAreChargedUntilReleased(t *testing.T) {
	alert := &v1.Alert{Annotations: labels.FromStrings("a", strings.Repeat("<", 100_000))}
	a := newAPI(&definitions{set: testSet()}, []ruler.GroupState{{
		Namespace: "team/a", Name: "alerts",
		Rules: []ruler.RuleState{{Name: "Always", State: "firing", Alerts: []*v1.Alert{alert}}},
	}})
	a.accounts = leasecheck.Accounts(t, memaccount.Config{DefaultLimit: 4 << 20})
	for _, path := range []string{"rules", "alerts"} {
		unread, err := a.Endpoints()[path](httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil), "a")
		require.NoError(t, err)
		status, _ := get(t, a, path, nil)
		require.Equal(t, http.StatusTooManyRequests, status)
		unread.Data.(interface{ Release() }).Release()
		require.Empty(t, a.accounts.Usage("a"))
	}
}

func TestConcurrentRequestsShareAFetch(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newAPI(&definitions{set: testSet()}, nil)
		var fetches atomic.Int64
		a.fetchStates = func(context.Context, string) ruler.TenantState {
			fetches.Add(1)
			time.Sleep(time.Second)
			return ruler.TenantState{}
		}
		var requests sync.WaitGroup
		for range 20 {
			requests.Go(func() { get(t, a, "rules", nil) })
			synctest.Wait()
		}
		requests.Wait()
		require.EqualValues(t, 2, fetches.Load(), "a request must not use a fetch that started before it")
		require.Empty(t, a.turns)
	})
}

func TestAlertsWarnWhileAGroupIsLoading(t *testing.T) {
	a := newAPI(&definitions{set: testSet()}, []ruler.GroupState{{Namespace: "team/a", Name: "alerts"}})
	_, body := get(t, a, "alerts", nil)
	require.Contains(t, body, "its alerts have not been restored yet")
}
