package rollout

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/ring"
)

// restart implements "rollout restart".
func (r *rollout) restart(ctx context.Context, env cli.Env, _ []string) error {
	in, err := r.connect(ctx, env)
	if err != nil {
		return err
	}
	if len(in.sets) == 0 {
		return fmt.Errorf("namespace %s has no StatefulSet of the release %s", r.namespace, r.release)
	}
	keys, err := r.readKeys(ctx)
	if err != nil {
		return err
	}
	if at := slices.IndexFunc(keys, func(k clusterKey) bool { return k.isNew }); at >= 0 {
		return fmt.Errorf("the Secret %s does not exist; check -key-secrets", keys[at].secret)
	}

	for {
		var batch []*pod
		if err := r.wait(ctx, settleTime, func() (err error) {
			batch, err = r.nextBatch(ctx)
			return err
		}); err != nil {
			return fmt.Errorf("%w\nRoll back, or fix the cause and repeat the change", err)
		}
		if len(batch) == 0 {
			r.logf("all pods are up to date")
			return nil
		}
		if err := r.replace(ctx, batch); err != nil {
			return err
		}
	}
}

// nextBatch returns the outdated pods that can be replaced now: the ingesters of one zone, and one pod
// of each other StatefulSet. It returns no pods if the rollout is complete, and an error if the
// rollout must wait.
//
// It also replaces outdated pods that are down, because the change may be their repair.
func (r *rollout) nextBatch(ctx context.Context) ([]*pod, error) {
	in, err := r.installation(ctx)
	if err != nil {
		return nil, err
	}

	var batch, down []*pod
	var zone string   // the StatefulSet whose ingesters are in the batch
	var pending error // the reason why an up-to-date pod does not serve requests
	for _, set := range in.sets {
		if set.Status.ObservedGeneration < set.Metadata.Generation {
			return nil, fmt.Errorf("the StatefulSet controller has not processed %s yet", set.Metadata.Name)
		}
		first := len(batch)
		for ordinal := range set.Spec.Replicas {
			p := in.pod(set.podName(ordinal))
			if p == nil {
				pending = fmt.Errorf("pod %s does not exist or is terminating", set.podName(ordinal))
				continue
			}
			outdated := p.Metadata.Labels["controller-revision-hash"] != set.Status.UpdateRevision
			switch err := r.checkUp(ctx, p); {
			case err != nil && outdated:
				down = append(down, p)
			case err != nil:
				pending = err
			case !outdated && p.unreadySidecar() != "": // The Services do not route to this pod.
				pending = fmt.Errorf("container %s of pod %s is not ready", p.unreadySidecar(), p.Metadata.Name)
			case outdated && set.Metadata.hasIngester() && (zone == "" || zone == set.Metadata.Name):
				zone, batch = set.Metadata.Name, append(batch, p)
			case outdated && !set.Metadata.hasIngester() && len(batch) == first:
				batch = append(batch, p)
			}
		}
	}

	// If an up-to-date pod is down, the change may be the cause. An outdated pod may then recover by
	// itself, but not with the change.
	if pending != nil {
		return nil, pending
	}
	if len(down) > 0 {
		return nil, errors.Join(errors.New("pods that were down are being replaced"), r.replace(ctx, down))
	}
	return batch, r.checkCluster(ctx, in, len(batch) > 0)
}

// checkUp returns an error if a pod certainly serves no requests. A pod can serve requests without
// being ready, because its readiness probe also holds back node drains.
func (r *rollout) checkUp(ctx context.Context, p *pod) error {
	if p.ready() {
		return nil
	}
	if !p.running() {
		return fmt.Errorf("pod %s does not run; see its events and its log", p.Metadata.Name)
	}
	response, err := r.send(ctx, p, http.MethodGet, "/ready", "")
	if err == nil && bytes.HasPrefix(response.Body, []byte("not ready")) {
		return fmt.Errorf("pod %s is %s", p.Metadata.Name, response.Body)
	}
	return nil // If the request has failed, the state is unknown. checkCluster then detects a problem.
}

// checkCluster returns an error unless all ingesters have joined the ring, and writes and queries
// work. If restarting is true, all pods must also be ready, and one zone must be spare.
func (r *rollout) checkCluster(ctx context.Context, in *installation, restarting bool) error {
	health, err := r.health(ctx, in)
	if err != nil {
		return err
	}
	if restarting || health.Level == ring.LevelBad {
		if err := health.checkSpareZone(); err != nil {
			return err
		}
	}
	for _, p := range in.pods {
		name := p.Metadata.Name
		if s := health.member(name).State; p.Metadata.hasIngester() && s != ring.Active && s != ring.ReadOnly {
			return fmt.Errorf("ingester %s has not joined the ring", name)
		}
		if p.ready() {
			continue
		}
		response, err := r.send(ctx, &p, http.MethodGet, "/ready", "")
		if restarting || err != nil || response.Status != http.StatusOK {
			return fmt.Errorf("pod %s is not ready", name)
		}
	}
	return nil
}

// replace deletes pods. Their StatefulSets create them again from the current template.
func (r *rollout) replace(ctx context.Context, pods []*pod) error {
	for _, p := range pods {
		r.logf("replacing pod %s", p.Metadata.Name)
		if err := r.delete(ctx, "pods", p.Metadata, "Background"); err != nil {
			return err
		}
	}
	return nil
}
