package rollout

import (
	"bytes"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/test/faketime"
)

// These tests cover the decisions in states that are hard to reach on purpose. "make suites ONLY=kubernetes" runs
// the complete commands on a real cluster.

// fixture serves one fixed state of a cluster, and records the requests that would change it.
type fixture struct {
	installation

	health   clusterHealth
	starting []string // pods whose /ready returns 503
	silent   []string // pods that the API server cannot reach
	keys     [][]byte // cluster keys of all pods
	emptied  bool
	outdated bool // true if all pods run a release without a protocol version
	// leavesOnStop is true if a-1 leaves the ring when its StatefulSet is scaled down.
	leavesOnStop bool
	claims       []claim
	status       map[string]int // error responses of the API server, by path

	mtx     sync.Mutex
	changes []string
}

// newFixture returns a healthy cluster whose pods are all outdated. It has the StatefulSets a, b and c
// with ingesters, and the StatefulSet ruler. Each has two pods.
func newFixture() *fixture {
	f := &fixture{health: clusterHealth{Health: ring.Health{Level: ring.LevelOK, SpareZones: 1, Summary: "summary"}}}
	for _, name := range []string{"a", "b", "c", "ruler"} {
		set := statefulSet{Metadata: metadata{Name: name, Labels: map[string]string{}}}
		if name != "ruler" {
			set.Metadata.Labels[ingesterLabel] = "true"
		}
		set.Spec.Replicas, set.Status.UpdateRevision = 2, "new"
		f.sets = append(f.sets, set)
		for ordinal := range 2 {
			p := pod{Metadata: metadata{Name: set.podName(ordinal), Labels: map[string]string{
				ingesterLabel: set.Metadata.Labels[ingesterLabel], "controller-revision-hash": "old",
			}}}
			p.Status.Conditions = []condition{{"Ready", "True"}}
			p.Status.ContainerStatuses = []containerStatus{{Name: "duramen", Started: true}}
			f.pods = append(f.pods, p)
			f.health.Members = append(f.health.Members, member{Member: p.Metadata.Name, State: ring.Active})
		}
	}
	return f
}

// update marks the pods with one of the name prefixes as up to date.
func (f *fixture) update(prefixes ...string) {
	for _, p := range f.pods {
		if slices.ContainsFunc(prefixes, func(s string) bool { return strings.HasPrefix(p.Metadata.Name, s) }) {
			p.Metadata.Labels["controller-revision-hash"] = "new"
		}
	}
}

func (f *fixture) unready(name string) { f.pod(name).Status.Conditions = nil }

func (f *fixture) crash(name string) {
	f.unready(name)
	f.pod(name).Status.ContainerStatuses = nil
}

func (f *fixture) crashSidecar(name string) {
	f.unready(name)
	f.pod(name).Status.ContainerStatuses = []containerStatus{{"duramen", true, true}, {Name: "proxy"}}
}

func (f *fixture) leave(name string) {
	f.health.Members = slices.DeleteFunc(f.health.Members, func(m member) bool { return m.Member == name })
}

// join makes a-1 an unready member in the state JOINING.
func (f *fixture) join(fresh bool) {
	f.unready("a-1")
	f.health.Members[1].State, f.health.Members[1].Fresh = ring.Joining, fresh
}

func (f *fixture) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_, path, _ := strings.Cut(r.URL.Path, "/namespaces/test/")
	name, podPath, _ := strings.Cut(strings.TrimPrefix(path, "pods/"), ":9009/proxy")
	if r.Method != http.MethodGet {
		f.mtx.Lock()
		f.changes = append(f.changes, r.Method+" "+name+podPath)
		f.mtx.Unlock()
	}
	respond := func(v any) { _ = json.NewEncoder(w).Encode(v) }
	switch {
	case f.status[path] != 0:
		w.WriteHeader(f.status[path])
		respond(object{"kind": "Status", "message": "the reason"})
	case path == "persistentvolumeclaims":
		respond(object{"items": f.claims})
	case path == "statefulsets":
		respond(object{"items": f.sets})
	case path == "statefulsets/a/scale" && f.leavesOnStop:
		f.leave("a-1")
	case path == "pods":
		respond(object{"items": f.pods})
	case podPath != "" && slices.Contains(f.silent, name):
		http.Error(w, "error trying to reach service", http.StatusServiceUnavailable)
	case podPath == "/ready" && slices.Contains(f.starting, name):
		http.Error(w, "not ready: starting", http.StatusServiceUnavailable)
	case podPath == "/api/v1/cluster":
		respond(f.health)
	case podPath == "/version" && f.outdated:
		respond(object{"version": "3.15.0"})
	case podPath == "/version":
		respond(object{"version": "3.15.0", "protocol": version.Protocol})
	case podPath == shutdownPath:
		respond(object{"emptied": f.emptied})
	case podPath == "/api/v1/whoami":
		guard := auth.NewGuard(auth.Config{}, auth.Options{ClusterKeys: f.keys}, slog.New(slog.DiscardHandler), nil)
		guard.Enforce(auth.Policy{})(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			respond(object{"name": auth.FromContext(r.Context()).Name})
		})).ServeHTTP(w, r)
	}
}

func (f *fixture) connect(t *testing.T) *rollout {
	server := httptest.NewServer(f)
	t.Cleanup(server.Close)
	r := &rollout{proxyURL: server.URL, namespace: "test", members: server.Client().Transport}
	_, err := r.connect(t.Context(), cli.Env{Stdout: io.Discard})
	require.NoError(t, err)
	return r
}

func TestNextBatch(t *testing.T) {
	for _, tc := range []struct {
		name    string
		state   func(*fixture)
		batch   []string
		waits   string
		changes []string
	}{
		{name: "first zone", state: func(*fixture) {}, batch: []string{"a-0", "a-1", "ruler-0"}},
		{
			name: "interrupted run", batch: []string{"b-1", "ruler-1"},
			state: func(f *fixture) { f.update("a", "b-0", "ruler-0") },
		},
		{
			name: "a change may repair a sidecar", batch: []string{"a-0", "a-1", "ruler-0"},
			state: func(f *fixture) { f.crashSidecar("b-0") },
		},
		{
			name: "a failing sidecar does not spread", waits: "container proxy of pod a-0",
			state: func(f *fixture) {
				f.update("a")
				f.crashSidecar("a-0")
			},
		},
		{
			name: "another alias", batch: []string{"b-0", "b-1", "ruler-0"},
			state: func(f *fixture) {
				f.sets[0].Metadata.Labels["duramen/chart"] = "other"
				f.pod("a-0").Metadata.Labels["duramen/chart"] = "other"
				f.leave("a-0")
			},
		},
		{name: "complete", state: func(f *fixture) { f.update("") }},
		{name: "no spare zone", state: func(f *fixture) { f.health.SpareZones = 0 }, waits: "summary"},
		{
			name: "complete with a lost volume",
			state: func(f *fixture) {
				f.update("")
				f.unready("b-0")
				f.health.SpareZones = 0
			},
		},
		{
			name: "complete but failing", waits: "summary",
			state: func(f *fixture) {
				f.update("")
				f.health.Level, f.health.SpareZones = ring.LevelBad, 0
			},
		},
		{
			name: "stale revision", waits: "has not processed b",
			state: func(f *fixture) { f.sets[1].Metadata.Generation++ },
		},
		{
			name: "deleted pod that the ring still lists", waits: "a-0 does not exist",
			state: func(f *fixture) { f.pod("a-0").Metadata.DeletionTimestamp = "now" },
		},
		{name: "ready pod outside the ring", state: func(f *fixture) { f.leave("c-1") }, waits: "c-1 has not joined"},
		{
			name: "pods that are down go first", waits: "being replaced", changes: []string{"DELETE b-1", "DELETE c-0"},
			state: func(f *fixture) {
				f.crash("b-1")
				f.unready("c-0")
				f.starting, f.health.SpareZones = []string{"c-0"}, 0
			},
		},
		{
			name: "a failing change does not spread to a pod that is starting", waits: "a-0 does not run",
			state: func(f *fixture) {
				f.update("a")
				f.crash("a-0")
				f.unready("b-0")
				f.starting = []string{"b-0"}
			},
		},
		{
			name: "an unreachable pod may be serving", waits: "b-0 is not ready",
			state: func(f *fixture) {
				f.unready("b-0")
				f.silent = []string{"b-0"}
			},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := newFixture()
			tc.state(f)
			batch, err := f.connect(t).nextBatch(t.Context())
			require.Equal(t, tc.changes, f.changes)
			if tc.waits != "" {
				require.ErrorContains(t, err, tc.waits)
				return
			}
			require.NoError(t, err)
			var names []string
			for _, p := range batch {
				names = append(names, p.Metadata.Name)
			}
			require.Equal(t, tc.batch, names)
		})
	}
}

func TestEmptyIngester(t *testing.T) {
	prepared := []string{"POST a-1" + shutdownPath}
	for _, tc := range []struct {
		name    string
		state   func(*fixture)
		emptied bool
		waits   string
		changes []string
	}{
		{name: "uploading", state: func(*fixture) {}, waits: "uploads its samples", changes: prepared},
		{name: "emptied", state: func(f *fixture) { f.emptied = true }, emptied: true, changes: prepared},
		{name: "no spare zone", state: func(f *fixture) { f.health.SpareZones = 0 }, waits: "summary"},
		{name: "crashed member", state: func(f *fixture) { f.crash("a-1") }, waits: "is a ring member"},
		{name: "restarting member", state: func(f *fixture) { f.join(false) }, waits: "uploads", changes: prepared},
		{name: "new member that cannot join", state: func(f *fixture) { f.join(true) }},
		{name: "new member that has crashed", state: func(f *fixture) {
			f.join(true)
			f.crash("a-1")
		}},
		{name: "running outside the ring", state: func(f *fixture) {
			f.unready("a-1")
			f.leave("a-1")
		}},
		{name: "never started", state: func(f *fixture) {
			f.crash("a-1")
			f.leave("a-1")
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := newFixture()
			tc.state(f)
			emptied, err := f.connect(t).emptyIngester(t.Context(), "a-1")
			require.Equal(t, tc.changes, f.changes)
			require.Equal(t, tc.emptied, emptied)
			if tc.waits != "" {
				require.ErrorContains(t, err, tc.waits)
			} else {
				require.NoError(t, err)
			}
		})
	}
}

func TestVolumeIsDeletedOnlyAfterItsIngesterHasLeft(t *testing.T) {
	const deletion = "DELETE persistentvolumeclaims/data-a-1"
	remove := func(t *testing.T, f *fixture) error {
		err := f.connect(t).removeIngester(t.Context(), &f.sets[0], 1)
		require.Contains(t, f.changes, "PATCH statefulsets/a/scale")
		return err
	}
	t.Run("emptied and left", func(t *testing.T) {
		t.Parallel()
		f := newFixture()
		f.emptied, f.leavesOnStop = true, true
		require.NoError(t, remove(t, f))
		require.Equal(t, deletion, f.changes[len(f.changes)-1])
	})
	t.Run("emptied but still a member", func(t *testing.T) {
		t.Parallel()
		f := newFixture()
		f.emptied = true
		require.ErrorContains(t, remove(t, f), "has not left the ring")
		require.NotContains(t, f.changes, deletion)
	})
	t.Run("never emptied", func(t *testing.T) {
		t.Parallel()
		f := newFixture()
		f.crash("a-1")
		f.leave("a-1")
		require.NoError(t, remove(t, f))
		require.NotContains(t, f.changes, deletion)
	})
}

// In this test, each letter is one key.
func TestCheckKeys(t *testing.T) {
	for change, safe := range map[string]bool{
		"a>a": true, "a>ab": true, "ab>ba": true, "ba>b": true, "b>ba": true, "ba>ab": true, "ab>a": true,
		"a>b": false, "a>ba": false, "ab>b": false, "ab>bc": false, "ab>ca": false,
	} {
		running, wanted, _ := strings.Cut(change, ">")
		f := newFixture()
		f.keys = bytes.Split([]byte(running), nil)
		var keys []clusterKey
		for key := range bytes.SplitSeq([]byte(wanted), nil) {
			keys = append(keys, clusterKey{key: key})
		}
		if err := f.connect(t).checkKeys(t.Context(), &f.installation, keys); safe {
			require.NoError(t, err, change)
		} else {
			require.ErrorIs(t, err, cli.ErrCheckFailed, change)
		}
	}
}

func TestCheckKeysReportsDeletedSecret(t *testing.T) {
	f := newFixture()
	f.keys = [][]byte{[]byte("a")}
	err := f.connect(t).checkKeys(t.Context(), &f.installation, []clusterKey{{"gone", []byte("b"), true}})
	require.ErrorContains(t, err, "the Secret gone does not exist")
}

func TestRejectedResizeKeepsAllStatefulSets(t *testing.T) {
	f := newFixture()
	for i, set := range f.sets {
		f.sets[i].Spec.VolumeClaimTemplates = []claim{{}}
		f.claims = append(f.claims, claim{Metadata: metadata{Name: "data-" + set.podName(0)}})
	}
	f.status = map[string]int{"persistentvolumeclaims/data-b-0": http.StatusForbidden}
	wanted, err := parseWanted([]string{"a=2,1Gi", "b=2,1Gi", "c=2,1Gi"})
	require.NoError(t, err)

	require.ErrorContains(t, f.connect(t).resize(t.Context(), f.sets, wanted),
		"data-b-0: server returned HTTP status 403 Forbidden: the reason")
	require.Equal(t, []string{"PATCH persistentvolumeclaims/data-a-0", "PATCH persistentvolumeclaims/data-b-0"},
		f.changes)
}

func TestWaitEndsWithoutServiceAccount(t *testing.T) {
	f := newFixture()
	f.status = map[string]int{"pods/a-0": http.StatusUnauthorized}
	r, calls := f.connect(t), 0
	r.timeout = pollInterval
	require.ErrorContains(t, r.wait(t.Context(), 0, func() error {
		calls++
		return r.kubernetes(t.Context(), http.MethodGet, "pods/a-0", nil, nil)
	}), "longer --timeout")
	require.Equal(t, 1, calls)
}

func TestCheckWanted(t *testing.T) {
	check := func(f *fixture, args string) error {
		wanted, err := parseWanted(strings.Fields(args))
		require.NoError(t, err)
		return checkWanted(&f.installation, wanted)
	}
	f := newFixture()
	require.NoError(t, check(f, ""))
	require.NoError(t, check(f, "a=1,1Gi b=2 c=3 d=1"))
	require.ErrorContains(t, check(f, "a=2 b=2 d=2"), "would delete StatefulSet c")

	f.sets = f.sets[1:] // An upgrade has failed after it deleted the StatefulSet to resize it.
	require.NoError(t, check(f, "a=2 b=2 c=2"))
	require.ErrorContains(t, check(f, "a=1 b=2 c=2"), "a-1 has no StatefulSet")
	require.ErrorContains(t, check(f, "b=2 c=2"), "a-0 has no StatefulSet")

	for _, arg := range []string{"a", "a=0", "a=x", "a=1,", "a=1,big"} {
		_, err := parseWanted([]string{arg})
		require.ErrorIs(t, err, cli.ErrUsage, arg)
	}
}

func TestWaitRequiresStableSuccess(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		r, start := &rollout{timeout: time.Minute, out: io.Discard}, time.Now()
		require.NoError(t, r.wait(t.Context(), 10*time.Second, func() error {
			if time.Since(start) == 8*time.Second {
				return io.EOF
			}
			return nil
		}))
		require.Equal(t, 18*time.Second, time.Since(start))
		require.ErrorIs(t, r.wait(t.Context(), 0, func() error { return io.EOF }), io.EOF)
	})
}

func TestPrepareRejectsOtherProtocol(t *testing.T) {
	f := newFixture()
	f.outdated = true
	require.ErrorContains(t, f.connect(t).prepare(t.Context(), cli.Env{Stdout: io.Discard}, nil), "needs a full stop")
	require.Empty(t, f.changes)
}

func TestPrepareKeepsAuthentication(t *testing.T) {
	spec := podSpec{Containers: []container{{}, {Args: []string{"-target=all", "-auth.credentials-file=f"}}}}
	for name, requireTokens := range map[string]func(*fixture){
		"pod":         func(f *fixture) { f.pods[1].Spec = spec },
		"StatefulSet": func(f *fixture) { f.sets[1].Spec.Template.Spec = spec },
	} {
		prepare := func(f *fixture, withoutTokens bool) error {
			r := f.connect(t)
			r.withoutTokens = withoutTokens
			return r.prepare(t.Context(), cli.Env{Stdout: io.Discard}, nil)
		}
		require.NoError(t, prepare(newFixture(), true))
		f := newFixture()
		requireTokens(f)
		require.NoError(t, prepare(f, false), name)
		require.ErrorContains(t, prepare(f, true), "would disable authentication", name)
	}
}

func TestPrepareGeneratesTokensOnlyForNewInstallation(t *testing.T) {
	prepare := func(f *fixture, secretExists bool) error {
		if !secretExists {
			f.status = map[string]int{"secrets/tokens": http.StatusNotFound}
		}
		r := f.connect(t)
		r.tokensSecret = "tokens"
		return r.prepare(t.Context(), cli.Env{Stdout: io.Discard}, nil)
	}
	f := &fixture{}
	require.NoError(t, prepare(f, false))
	require.Equal(t, []string{"POST secrets"}, f.changes)

	f = &fixture{claims: []claim{{}}}
	require.NoError(t, prepare(f, true))
	require.ErrorContains(t, prepare(f, false), "auth.exposeWithoutTokens", "after a full stop")
	require.Empty(t, f.changes)

	f = newFixture()
	require.ErrorContains(t, prepare(f, true), "auth.exposeWithoutTokens")
	f.sets, f.pods = nil, f.pods[:1]
	f.pods[0].Spec.Volumes = []volume{{}, {}}
	f.pods[0].Spec.Volumes[1].Secret.SecretName = "tokens"
	require.NoError(t, prepare(f, true))
	require.Empty(t, f.changes)
}

func TestPrepareRejectsChangeOfImmutableFields(t *testing.T) {
	f := newFixture()
	f.sets = f.sets[:1]
	f.sets[0].Metadata.Labels["app.kubernetes.io/name"] = "duramen"
	f.sets[0].Spec.VolumeClaimTemplates = []claim{{}}
	prepare := func(name, class string) error {
		r := f.connect(t)
		r.name, r.storageClass = name, &class
		return r.prepare(t.Context(), cli.Env{Stdout: io.Discard}, nil)
	}
	require.NoError(t, prepare("duramen", ""))
	require.ErrorContains(t, prepare("metrics", ""), `set nameOverride to "duramen"`)
	require.ErrorContains(t, prepare("duramen", "fast"), `cannot change from "" to "fast"`)
}

func TestPrepareRejectsRenamedAlias(t *testing.T) {
	f := newFixture()
	f.sets, f.pods = f.sets[:1], f.pods[:1]
	f.sets[0].Metadata.Labels[chartLabel], f.pods[0].Metadata.Labels[chartLabel] = "old", "old"
	prepare := func(others, wanted string) error {
		r := f.connect(t)
		r.chart, r.otherCharts = "new", others
		return r.prepare(t.Context(), cli.Env{Stdout: io.Discard}, []string{wanted})
	}
	require.ErrorContains(t, prepare("", "b=1"), `the alias "old" cannot change`)
	require.ErrorContains(t, prepare("older", "b=1"), `the alias "old" cannot change`)
	require.ErrorContains(t, prepare("old", "a=1"), "already uses the name a")
	require.NoError(t, prepare("older,old", "b=1"))

	f.sets = nil // A resize was interrupted.
	require.ErrorContains(t, prepare("", "b=1"), `the alias "old" cannot change`)

	f.pods = append(f.pods, pod{Metadata: metadata{Name: "b-0", Labels: map[string]string{chartLabel: "new"}}})
	require.NoError(t, prepare("", "b=1"), "an installed alias needs no list")
	require.Empty(t, f.changes)
}
