package kubernetes

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/poll"
)

// The time for which a request may fail before a retry succeeds.
const (
	plannedOutage = 5 * time.Second
	// A Service routes to the pods of a crashed node until Kubernetes detects the crash.
	crashOutage = 30 * time.Second
	// A single node is unavailable while it restarts.
	singleOutage = 90 * time.Second
)

const (
	imageTemplate = "{.spec.containers[0].image}"
	ingesters     = "duramen/ingester=true"
)

// TestKubernetes installs each shape and the generated manifests, and changes them under load. The
// releases run side by side, so that each failure of a node tests all of them.
func TestKubernetes(t *testing.T) {
	requireCluster(t)

	// This release is installed first and alone, because the time until its first graph is measured.
	single := newRelease(t, "single")
	require.True(t, t.Run("install without values", single.testFirstGraph))

	cluster, roles, plain := newRelease(t, "cluster"), newRelease(t, "roles"), newRelease(t, "duramen")
	cluster.useShape(t, "cluster")
	cluster.omitTokens()
	roles.useShape(t, "roles")
	roles.requireTokens(t)
	require.True(t, inParallel(t, "install", map[string]func(*testing.T){
		"cluster": cluster.testCorrectedInstall, "roles": roles.testInstall, "manifests": plain.testInstallManifests,
	}))
	for _, r := range []*release{single, cluster, roles, plain} {
		r.startLoad(t)
	}

	require.True(t, inParallel(t, "change", map[string]func(*testing.T){
		"single": func(t *testing.T) {
			single.testUpgrade(t, singleOutage)
			single.step(t, "reject another shape", 0, func(t *testing.T) {
				single.requireRejected(t, "cannot change", "shape=cluster", "bucket.filesystem.directory=/data/b")
			})
			single.testBackup(t, singleOutage, "/backup/bucket")
			single.load.verify(t)
			run(t, "kubectl", "delete", "namespace", single.namespace, "--wait=false")
		},
		"cluster": func(t *testing.T) {
			cluster.testUpgrade(t, plannedOutage)
			cluster.step(t, "reject new tokens", 0, func(t *testing.T) {
				cluster.requireRejected(t, "auth.exposeWithoutTokens", "auth.exposeWithoutTokens=false")
			})
			cluster.testScaling(t, "server")
			cluster.testKeyRotation(t)
			cluster.testBackup(t, plannedOutage,
				"s3://metrics/backup?endpoint=10.210.0.1:9000&insecure=true&region=test&credentials_file=/keys/s3")
		},
		"roles": func(t *testing.T) {
			roles.testUpgrade(t, plannedOutage)
			roles.testScaling(t, "ingester")
			roles.testFailedUpgrade(t)
			roles.step(t, "reject the removal of tokens", 0, func(t *testing.T) {
				roles.requireRejected(t, "does not use the generated tokens", "auth.existingSecret=",
					"ingress.enabled=false", "httpRoute.enabled=false")
			})
		},
		"manifests": plain.testChangeManifests,
	}))

	testNodes(t, cluster, roles)
	cluster.load.verify(t)
	roles.load.verify(t)
}

// inParallel runs subtests concurrently, and reports whether all have passed.
func inParallel(t *testing.T, name string, tests map[string]func(*testing.T)) bool {
	return t.Run(name, func(t *testing.T) {
		var wg sync.WaitGroup
		for name, test := range tests {
			wg.Go(func() { t.Run(name, test) })
		}
		wg.Wait()
	})
}

// step runs one operation as a subtest, and checks the requests that were sent in the meantime. A
// failure ends the parent test, because each step depends on the previous one.
func (r *release) step(t *testing.T, name string, allowedOutage time.Duration, operation func(*testing.T)) {
	require.True(t, t.Run(name, func(t *testing.T) {
		operation(t)
		r.load.check(t, allowedOutage)
	}))
}

func (r *release) testFirstGraph(t *testing.T) {
	start := time.Now()
	run(t, r.helm("install", "duramen", file("chart"))...)
	r.useGeneratedToken(t)
	poll.Until(t, func() error {
		out, err := try(t, "env", "DURAMENCTL_TOKEN="+r.token,
			"duramenctl", "query", "-url="+r.url("read"), "-tenant=duramen", "go_goroutines")
		if err == nil && !strings.Contains(out, "go_goroutines{") {
			err = fmt.Errorf("no data: %s", out)
		}
		return err
	}, 3*time.Minute, pollInterval)
	t.Logf("first query result %s after helm install", time.Since(start).Round(time.Second))
	require.Less(t, time.Since(start), 3*time.Minute)
	run(t, r.helm("test", "duramen", "--logs")...)
	r.checkProtocols(t)

	out, err := try(t, "duramenctl", "query", "-url="+r.url("read"), "up")
	require.Error(t, err, out)
	require.Contains(t, out, "missing token")
	r.kubectl(t, "exec", "duramen-0", "--", "duramenctl", "flush") // It finds the operator token.
}

// testInstall sends its requests without retries, because Helm must return only when the cluster works.
func (r *release) testInstall(t *testing.T) {
	r.upgrade(t)
	r.checkProtocols(t)
	run(t, r.helm("test", "duramen", "--logs")...)
	require.Equal(t, "true", r.kubectl(t, "get", "secret", "duramen-key", "--output=jsonpath={.immutable}"))
}

// testCorrectedInstall first installs with a wrong bucket key. Correcting only the Secret must suffice.
func (r *release) testCorrectedInstall(t *testing.T) {
	setKey := func(key string) {
		r.kubectl(t, "patch", "secret", "duramen-bucket",
			`--patch={"stringData": {"DURAMEN_BUCKET_S3_SECRET_ACCESS_KEY": "`+key+`"}}`)
	}
	setKey("wrong")
	out, err := try(t, r.upgradeCommand("rollout.timeout=15s")...)
	require.Error(t, err, out)
	setKey("test-secret")
	r.testInstall(t)
}

func (r *release) testUpgrade(t *testing.T, outage time.Duration) {
	const size = "{.spec.resources.requests.storage}"
	images := r.distinct(t, "pods", imageTemplate)
	// The single node has no hook that waits for its restart.
	requireImages := func(t *testing.T, want ...string) {
		if outage == singleOutage {
			r.kubectl(t, "rollout", "status", "statefulset/duramen")
		}
		require.Equal(t, want, r.distinct(t, "pods", imageTemplate))
	}
	limits := func(t *testing.T) string {
		var body string
		poll.Until(t, func() (err error) {
			body, err = r.request(t.Context(), "GET", r.url("read")+"/api/v1/user_limits", "")
			return err
		}, outage, pollInterval)
		return body
	}

	r.step(t, "upgrade image, settings and volumes", outage, func(t *testing.T) {
		r.upgrade(t, "image.tag=next", "settings.limits.max_global_series_per_user=7654321",
			"server.storage=60Gi", "ingester.storage=60Gi")
		requireImages(t, "duramen:next")
		require.Contains(t, limits(t), "7654321")
		require.Equal(t, []string{"60Gi"}, r.distinct(t, "persistentvolumeclaims", size, ingesters))
	})
	r.step(t, "roll back", outage, func(t *testing.T) {
		run(t, r.helm("rollback", "duramen")...)
		requireImages(t, images...)
		require.NotContains(t, limits(t), "7654321")
		require.Equal(t, []string{"60Gi"}, r.distinct(t, "persistentvolumeclaims", size, ingesters))
	})
	r.step(t, "reject invalid settings", 0, func(t *testing.T) {
		r.requireRejected(t, "retention_perod", "settings.limits.retention_perod=1d")
		r.requireRejected(t, "ingestion_rat", "overrides.test.ingestion_rat=1")
	})
	r.step(t, "change overrides without a restart", 0, func(t *testing.T) {
		pods := r.get(t, "pods", "{.metadata.uid}")
		r.upgrade(t, "overrides.test.max_global_series_per_user=1234567")
		poll.Until(t, func() error {
			if body := limits(t); !strings.Contains(body, "1234567") {
				return fmt.Errorf("the override is not in effect: %s", body)
			}
			return nil
		}, 3*time.Minute, pollInterval)
		require.Equal(t, pods, r.get(t, "pods", "{.metadata.uid}"))
	})
}

// testScaling changes the number of ingesters. section is their key in the values.
func (r *release) testScaling(t *testing.T, section string) {
	requireIngesters := func(t *testing.T, want int) {
		spare, members := r.health(t)
		require.Equal(t, [2]int{1, want}, [2]int{spare, members})
		require.Len(t, r.get(t, "persistentvolumeclaims", "{.metadata.name}", ingesters), want)
	}
	r.step(t, "scale from 3 to 6", plannedOutage, func(t *testing.T) {
		r.upgrade(t, section+".replicasPerZone=2")
		requireIngesters(t, 6)
	})
	r.step(t, "scale from 6 to 3", plannedOutage, func(t *testing.T) {
		r.upgrade(t)
		requireIngesters(t, 3)
	})
	r.step(t, "scale again", plannedOutage, func(t *testing.T) {
		r.upgrade(t, section+".replicasPerZone=2") // The hook must not own the number of replicas.
		r.kubectl(t, "scale", "statefulset/duramen-"+section+"-b", "--replicas=3")
		r.waitReady(t)
		r.upgrade(t)
		requireIngesters(t, 3)
	})
}

func (r *release) testKeyRotation(t *testing.T) {
	r.step(t, "reject a key change that splits the cluster", 0, func(t *testing.T) {
		r.requireRejected(t, "would split the cluster", "clusterKey.secrets={new-key}")
		r.requireRejected(t, "would split the cluster", "clusterKey.secrets={new-key,duramen-key}")
	})
	r.step(t, "rotate the key", plannedOutage, func(t *testing.T) {
		r.upgrade(t, "clusterKey.secrets={duramen-key,new-key}")
		r.requireRejected(t, "would split the cluster", "clusterKey.secrets={new-key}")
		r.upgrade(t, "clusterKey.secrets={new-key,duramen-key}")
		r.values = append(r.values, "--set=clusterKey.secrets={new-key}")
		r.upgrade(t)
	})
}

// testBackup enables the backup CronJob, and runs it once.
func (r *release) testBackup(t *testing.T, outage time.Duration, destination string) {
	r.step(t, "back up the bucket", outage, func(t *testing.T) {
		r.kubectl(t, "create", "secret", "generic", "backup-keys",
			"--from-literal=s3=[default]\naws_access_key_id=test-key\naws_secret_access_key=test-secret\n")
		r.values = append(r.values, "--set=backup.enabled=true,backup.destination="+destination,
			"--set=backup.resources.requests.cpu=10m",
			`--set-json=backup.extraVolumes=[{"name": "backup", "emptyDir": {}}]`,
			"--set=backup.extraVolumes[1].name=keys,backup.extraVolumes[1].secret.secretName=backup-keys",
			"--set=backup.extraVolumeMounts[0].name=backup,backup.extraVolumeMounts[0].mountPath=/backup",
			"--set=backup.extraVolumeMounts[1].name=keys,backup.extraVolumeMounts[1].mountPath=/keys")
		r.upgrade(t)
		if outage == singleOutage { // The single node has no hook that waits for its restart.
			r.kubectl(t, "rollout", "status", "statefulset/duramen")
		}

		r.kubectl(t, "create", "job", "backup", "--from=cronjob/duramen-backup")
		_, err := try(t, "kubectl", "--namespace="+r.namespace, "wait", "job/backup", "--for=condition=complete",
			"--timeout=2m")
		require.NoError(t, err, r.kubectl(t, "logs", "job/backup"))
		r.kubectl(t, "delete", "job", "backup")
	})
}

// testFailedUpgrade applies a setting that is valid, but with which an ingester of this cluster exits
// or stays JOINING.
func (r *release) testFailedUpgrade(t *testing.T) {
	const stopsIngesters = "settings.ring.marker_dir=/data"
	r.step(t, "stop a failing upgrade after one zone", plannedOutage, func(t *testing.T) {
		before := r.get(t, "pods", "{.metadata.uid}", ingesters)
		out, err := try(t, r.upgradeCommand(stopsIngesters, "rollout.timeout=45s")...)
		require.Error(t, err, out)
		require.Contains(t, out, "stopped after waiting")
		require.Equal(t, before[1:], r.get(t, "pods", "{.metadata.uid}", ingesters)[1:])
	})
	r.step(t, "roll back the failed upgrade", plannedOutage, func(t *testing.T) {
		run(t, r.helm("rollback", "duramen")...)
		r.waitSpareZones(t, 1)
	})
	r.step(t, "roll back a scale-up whose pods cannot join", plannedOutage, func(t *testing.T) {
		out, err := try(t, r.upgradeCommand("ingester.replicasPerZone=2", stopsIngesters,
			"rollout.timeout=30s")...)
		require.Error(t, err, out)
		run(t, r.helm("rollback", "duramen")...)
		require.Len(t, r.get(t, "pods", "{.metadata.name}", ingesters), 3)
		// The volumes of these pods are kept, but later steps expect one volume per ingester.
		r.kubectl(t, "delete", "persistentvolumeclaims", "data-duramen-ingester-a-1", "data-duramen-ingester-b-1",
			"data-duramen-ingester-c-1")
	})
}

// applyManifests applies deploy/kubernetes with the cluster's bucket and the given image tag.
func (r *release) applyManifests(t *testing.T, tag string) {
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(filepath.Join(dir, "base"), os.DirFS(file("manifests"))))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "kustomization.yaml"), fmt.Appendf(nil, `
resources: [base]
images: [{name: duramen, newTag: %q}]
commonAnnotations: {duramen/config: %q}
patches:
  - target: {labelSelector: duramen/server=true}
    patch: '[{"op": "remove", "path": "/spec/template/spec/containers/0/resources"}]'
`, tag, `{"server": {"shutdown_delay": "5s"}, "bucket": `+strings.Join(strings.Fields(bucketSettings("plain")), " ")+`}`),
		0o600))
	run(t, "kubectl", "apply", "--kustomize", dir)
}

// rollout runs "duramenctl rollout" through "kubectl proxy", as the README of the manifests describes.
func rollout(t *testing.T, args ...string) {
	const url = "http://127.0.0.1:8001"
	proxy := exec.CommandContext(t.Context(), "kubectl", "proxy")
	require.NoError(t, proxy.Start())
	defer func() {
		require.NoError(t, proxy.Process.Kill())
		require.Error(t, proxy.Wait())
	}()
	poll.Until(t, func() error {
		_, err := try(t, "kubectl", "--kubeconfig=/dev/null", "--server="+url, "get", "--raw=/readyz")
		return err
	}, time.Minute, pollInterval)
	run(t, append(append([]string{"duramenctl", "rollout"}, args...), "-kubernetes.url="+url)...)
}

// testInstallManifests creates the Secret of the bucket last, so the pods must wait for it.
func (r *release) testInstallManifests(t *testing.T) {
	rollout(t, "prepare", "-tokens-secret=duramen-tokens")
	r.useGeneratedToken(t)
	r.applyManifests(t, "next")
	r.createBucketSecret(t)
	rollout(t, "restart")
}

func (r *release) testChangeManifests(t *testing.T) {
	r.step(t, "apply after kubectl scale", plannedOutage, func(t *testing.T) {
		r.kubectl(t, "scale", "statefulsets", "--selector=app.kubernetes.io/component=ingester", "--replicas=2")
		r.waitReady(t)
		r.applyManifests(t, "next")
		require.Equal(t, []string{"2"}, r.distinct(t, "statefulsets", "{.spec.replicas}", ingesters))
	})
	r.step(t, "scale down", plannedOutage, func(t *testing.T) {
		rollout(t, "prepare", "duramen-ingester-a=1", "duramen-ingester-b=1", "duramen-ingester-c=1")
		_, members := r.health(t)
		require.Equal(t, 3, members)
	})
	r.load.verify(t)
	run(t, "kubectl", "delete", "namespace", r.namespace, "--wait=false")
}

// testNodes drains and crashes nodes. Nodes 1 and 4 are in zone a, node 2 in zone b, and node 3 in zone c.
func testNodes(t *testing.T, releases ...*release) {
	step := func(name string, allowedOutage time.Duration, operation func(*testing.T)) {
		require.True(t, t.Run(name, func(t *testing.T) {
			operation(t)
			for _, r := range releases {
				r.load.check(t, allowedOutage)
			}
		}))
	}
	waitHealthy := func(t *testing.T) {
		for _, r := range releases {
			r.waitSpareZones(t, 1)
			r.waitReady(t)
		}
	}
	drain := func(node, timeout string, flags ...string) []string {
		return append([]string{"kubectl", "drain", node, "--delete-emptydir-data", "--force", "--timeout=" + timeout},
			flags...)
	}

	step("drain both nodes of a zone", plannedOutage, func(t *testing.T) {
		for _, node := range []string{"node-1", "node-4"} {
			run(t, drain(node, "5m")...)
			waitHealthy(t)
			run(t, "kubectl", "uncordon", node)
		}
	})
	step("crash a node", crashOutage, func(t *testing.T) {
		run(t, "cluster", "crash", "node-3")
		run(t, "kubectl", "wait", "--for=condition=Ready=Unknown", "node/node-3", "--timeout=3m")
		for _, r := range releases {
			r.waitSpareZones(t, 0)
		}
		run(t, "cluster", "boot", "node-3")
		waitHealthy(t)
	})
	step("lose a volume, then try to drain", plannedOutage, func(t *testing.T) {
		for _, r := range releases {
			// The other zones would otherwise upload their samples, and allow the drain, within seconds.
			_, err := r.request(t.Context(), "POST", r.url("write")+"/api/v1/import/prometheus",
				fmt.Sprintf("future 1 %d\n", time.Now().Add(9*time.Minute).UnixMilli()))
			require.NoError(t, err)

			const zone = ingesters + ",duramen/zone=b"
			r.kubectl(t, "delete", "persistentvolumeclaims", "--selector="+zone, "--wait=false")
			r.kubectl(t, "delete", "pods", "--selector="+zone)
			poll.Until(t, func() error {
				ip := strings.Join(r.get(t, "pods", "{.status.podIP}", zone), "")
				_, err := r.request(t.Context(), "GET", "http://"+ip+":9009/ready", "")
				return err
			}, 3*time.Minute, pollInterval)
			r.waitSpareZones(t, 0)
		}
		listPods := []string{"kubectl", "get", "pods", "-A", "--selector=" + ingesters, "--output=jsonpath={..uid}"}
		before := run(t, listPods...)
		out, err := try(t, drain("node-3", "45s", "--pod-selector="+ingesters)...)
		require.Error(t, err, out)
		require.Contains(t, out, "disruption budget")
		require.Equal(t, before, run(t, listPods...))
		run(t, "kubectl", "uncordon", "node-3")
	})
}
