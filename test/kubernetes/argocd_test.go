package kubernetes

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/test/poll"
)

// Argo CD itself is not available here. This file applies the chart by the rules in Argo CD's user guide, from
// the pages "Helm" and "Sync Phases and Waves".

// manifest is one object in the output of "helm template".
type manifest struct {
	Kind     string
	Metadata struct {
		Name        string
		Annotations map[string]string
	}

	text string
}

func (m manifest) id() string { return m.Kind + "/" + m.Metadata.Name }

func (m manifest) hooks() string {
	return cmp.Or(m.Metadata.Annotations["argocd.argoproj.io/hook"], m.Metadata.Annotations["helm.sh/hook"])
}

// waves renders the chart, and groups its objects by phase and wave. Each wave is sorted by kind.
func (r *release) waves(t *testing.T, values ...string) (all [][]manifest) {
	var manifests []manifest
	out := run(t, r.helm(slices.Concat([]string{"template", "duramen", file("chart")}, r.values, values)...)...)
	for text := range strings.SplitSeq(out, "\n---\n") {
		m := manifest{text: text}
		require.NoError(t, yaml.Unmarshal([]byte(text), &m))
		manifests = append(manifests, m)
	}
	kinds := strings.Fields("ServiceAccount ConfigMap Role RoleBinding Service Deployment StatefulSet Job")
	slices.SortStableFunc(manifests, func(a, b manifest) int {
		return slices.Index(kinds, a.Kind) - slices.Index(kinds, b.Kind)
	})

	for _, phase := range [][2]string{{"PreSync", "pre-upgrade"}, {"Sync", ""}, {"PostSync", "post-upgrade"}} {
		waves := map[int][]manifest{}
		for _, m := range manifests {
			hooks, a := strings.Split(m.hooks(), ","), m.Metadata.Annotations
			if slices.Contains(hooks, phase[0]) || slices.Contains(hooks, phase[1]) {
				wave, err := strconv.Atoi(cmp.Or(a["argocd.argoproj.io/sync-wave"], a["helm.sh/hook-weight"], "0"))
				require.NoError(t, err)
				waves[wave] = append(waves[wave], m)
			}
		}
		for _, wave := range slices.Sorted(maps.Keys(waves)) {
			all = append(all, waves[wave])
		}
	}
	return all
}

func (r *release) applyWave(t *testing.T, wave []manifest) {
	var texts []string
	for _, m := range wave {
		if m.hooks() != "" {
			r.kubectl(t, "delete", m.id(), "--ignore-not-found", "--cascade=foreground")
		}
		texts = append(texts, m.text)
	}
	r.apply(t, strings.Join(texts, "\n---\n"))
}

// sync applies each wave after the previous wave has become healthy.
func (r *release) sync(t *testing.T, waves [][]manifest) {
	for _, wave := range waves {
		r.applyWave(t, wave)
		for _, m := range wave {
			switch m.Kind {
			case "Job":
				r.kubectl(t, "wait", m.id(), "--for=condition=complete", "--timeout=5m")
			case "StatefulSet":
				r.waitReady(t)
			}
		}
	}
}

// testArgoCDRepair installs a release, syncs a change that crashes a pod, and then reverts the change.
func (r *release) testArgoCDRepair(t *testing.T) {
	r.sync(t, r.waves(t))
	before := r.get(t, "pods", "{.metadata.uid}")

	// The last wave never becomes healthy. A user or a timeout terminates this sync.
	broken := r.waves(t, `--set-json=initContainers=[{"name": "crash", "image": "duramen:next", "args": ["-unknown"],
		"securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}}]`)
	r.sync(t, broken[:len(broken)-1])
	r.applyWave(t, broken[len(broken)-1])
	poll.Until(t, func() error {
		restarts := r.get(t, "pods", "{.status.initContainerStatuses[*].restartCount}")
		if len(restarts) == 0 || restarts[0] == "0" {
			return fmt.Errorf("no pod of %s crashes", r.namespace)
		}
		return nil
	}, 3*time.Minute, pollInterval)
	r.kubectl(t, "delete", "jobs", "--all", "--cascade=foreground")

	r.sync(t, r.waves(t))
	require.Empty(t, r.get(t, "pods", "{.spec.initContainers[*].name}"))
	require.Equal(t, before[1:], r.get(t, "pods", "{.metadata.uid}")[1:], "the other zones must keep running")
}
