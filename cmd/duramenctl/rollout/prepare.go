package rollout

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/internal/version"
)

const shutdownPath = "/ingester/prepare-shutdown"

// wantedSet is the state that a StatefulSet has in the new manifests.
type wantedSet struct {
	replicas int
	size     resource.Quantity // zero if the size is not given
}

// parseWanted parses arguments of the form STATEFULSET=REPLICAS[,SIZE].
func parseWanted(args []string) (map[string]wantedSet, error) {
	wanted := map[string]wantedSet{}
	for _, arg := range args {
		name, state, _ := strings.Cut(arg, "=")
		replicas, size, hasSize := strings.Cut(state, ",")
		var w wantedSet
		var err error
		if w.replicas, err = strconv.Atoi(replicas); err == nil && hasSize {
			w.size, err = resource.ParseQuantity(size)
		}
		if err != nil || w.replicas < 1 {
			return nil, cli.Usagef("%q must have the form STATEFULSET=REPLICAS[,SIZE], with at least 1 replica", arg)
		}
		wanted[name] = w
	}
	return wanted, nil
}

// prepare implements "rollout prepare". It runs all checks before it changes an object.
func (r *rollout) prepare(ctx context.Context, env cli.Env, args []string) error {
	wanted, err := parseWanted(args)
	if err != nil {
		return err
	}
	in, err := r.connect(ctx, env)
	if err != nil {
		return err
	}
	err = errors.Join(checkWanted(in, wanted), r.checkAlias(in, wanted), r.checkImmutable(in),
		r.checkRelease(ctx, in), r.checkTokens(in))
	if err != nil {
		return cli.CheckFailed(err)
	}
	keys, err := r.readKeys(ctx)
	if err != nil {
		return err
	}
	if err := r.checkKeys(ctx, in, keys); err != nil {
		return err
	}
	if err := r.prepareTokens(ctx, in); err != nil {
		return err
	}
	if err := r.createSecrets(ctx, keys); err != nil {
		return err
	}

	for _, set := range in.sets {
		w, ok := wanted[set.Metadata.Name]
		if !ok {
			continue
		}
		if set.Metadata.hasIngester() && len(keys) > 0 {
			if err := r.scaleDown(ctx, in, &set, w.replicas); err != nil {
				return err
			}
		}
		if err := r.releaseReplicas(ctx, set.Metadata.Name); err != nil {
			return err
		}
	}
	// Resizing deletes StatefulSets, so it comes last: the manifests are applied right afterwards.
	if err := r.resize(ctx, in.sets, wanted); err != nil {
		return err
	}
	r.logf("the manifests can be applied")
	return nil
}

// checkRelease returns an error if a pod has another protocol version, and so cannot be upgraded zone by
// zone. It skips pods that do not respond, because the servers also refuse to form a mixed cluster.
func (r *rollout) checkRelease(ctx context.Context, in *installation) error {
	for _, p := range in.pods {
		var build struct{ Protocol int }
		responds := p.ready() && r.call(ctx, &p, http.MethodGet, "/version", &build) == nil
		if responds && build.Protocol != version.Protocol {
			return fmt.Errorf("pod %s has another protocol version, so the upgrade needs a full stop; delete the "+
				"StatefulSets and Deployments of the installation, keep their volumes, and try again. "+
				"See docs/how-to/upgrade.md", p.Metadata.Name)
		}
	}
	return nil
}

// checkTokens returns an error if the new manifests would disable authentication. The chart cannot
// check this while it renders, because "helm template" does not see the installation.
func (r *rollout) checkTokens(in *installation) error {
	// A StatefulSet can have no pods, and pods have no StatefulSet during a resize.
	required := slices.ContainsFunc(in.pods, func(p pod) bool { return p.Spec.requiresTokens() }) ||
		slices.ContainsFunc(in.sets, func(s statefulSet) bool { return s.Spec.Template.Spec.requiresTokens() })
	if required && r.withoutTokens {
		return errors.New("the change would disable authentication, so every client could read and write all data; " +
			"restore auth.credentials or auth.existingSecret, or upgrade with auth.exposeWithoutTokens")
	}
	return nil
}

// checkAlias returns an error if the change may rename an alias. A subchart cannot see which other aliases
// remain in the release, so a new installation must list them.
func (r *rollout) checkAlias(in *installation, wanted map[string]wantedSet) error {
	isNew := len(in.sets) == 0 && len(in.pods) == 0
	for _, m := range in.others {
		alias := m.Labels[chartLabel]
		if _, ok := wanted[m.Name]; ok {
			return fmt.Errorf("the alias %q cannot change, and it already uses the name %s", alias, m.Name)
		}
		if isNew && !slices.Contains(strings.Split(r.otherCharts, ","), alias) {
			return fmt.Errorf("the alias %q cannot change, because its volumes would be left unused; "+
				"to add %q beside it, list %q in rollout.otherAliases", alias, r.chart, alias)
		}
	}
	return nil
}

// checkImmutable returns an error if the new manifests change a selector or a storage class. Kubernetes
// would reject the StatefulSets only after the Services have changed, which could leave them without pods.
func (r *rollout) checkImmutable(in *installation) error {
	for _, set := range in.sets {
		if name := set.Metadata.Labels["app.kubernetes.io/name"]; r.name != "" && name != r.name {
			return fmt.Errorf("the selector of StatefulSet %s cannot change; set nameOverride to %q",
				set.Metadata.Name, name)
		}
		for _, c := range set.Spec.VolumeClaimTemplates {
			if r.storageClass != nil && c.Spec.StorageClassName != *r.storageClass {
				return fmt.Errorf("the storage class of StatefulSet %s cannot change from %q to %q; check "+
					"storageClass and global.storageClass", set.Metadata.Name, c.Spec.StorageClassName, *r.storageClass)
			}
		}
	}
	return nil
}

// checkWanted returns an error if the wanted state removes ingesters that scaleDown cannot remove.
func checkWanted(in *installation, wanted map[string]wantedSet) error {
	if len(wanted) == 0 {
		return nil
	}
	exists := map[string]bool{}
	for _, set := range in.sets {
		exists[set.Metadata.Name] = true
		if _, ok := wanted[set.Metadata.Name]; !ok && set.Metadata.hasIngester() {
			return fmt.Errorf("the change would delete StatefulSet %s, whose ingesters may hold samples that are "+
				"not in the bucket; the shape, the name and the zone names of an installation cannot change; "+
				"if none of its pods has ever been ready, delete the StatefulSet and try again", set.Metadata.Name)
		}
	}
	for _, p := range in.pods {
		set, ordinal := p.Metadata.splitOrdinal()
		if p.Metadata.hasIngester() && !exists[set] && ordinal >= wanted[set].replicas {
			return fmt.Errorf("pod %s has no StatefulSet; restore %s with its previous number of replicas first",
				p.Metadata.Name, set)
		}
	}
	return nil
}

// scaleDown removes the ingesters of a StatefulSet until it has the given number of replicas. It
// also cancels the removal of the remaining ingesters, which an interrupted run may have begun.
func (r *rollout) scaleDown(ctx context.Context, in *installation, set *statefulSet, replicas int) error {
	for ordinal := range replicas {
		p := in.pod(set.podName(ordinal))
		if p == nil || !p.ready() {
			continue
		}
		if err := r.call(ctx, p, http.MethodDelete, shutdownPath, new(struct{})); err != nil {
			r.logf("cannot cancel an earlier removal: %v", err) // The pod stays read-only, which is safe.
		}
	}
	for ordinal := set.Spec.Replicas - 1; ordinal >= replicas; ordinal-- {
		if err := r.removeIngester(ctx, set, ordinal); err != nil {
			return fmt.Errorf("remove ingester %s: %w", set.podName(ordinal), err)
		}
	}
	return nil
}

// removeIngester removes the pod with the highest ordinal from a StatefulSet.
func (r *rollout) removeIngester(ctx context.Context, set *statefulSet, ordinal int) error {
	name := set.podName(ordinal)
	r.logf("removing ingester %s", name)
	var emptied bool
	// The result must be stable, because a new pod may be about to become ACTIVE.
	if err := r.wait(ctx, 2*pollInterval, func() (err error) {
		emptied, err = r.emptyIngester(ctx, name)
		return err
	}); err != nil {
		return fmt.Errorf("%w\nIf this change repairs the cluster, first apply it with %d replicas per zone",
			err, ordinal+1)
	}

	if err := r.kubernetes(ctx, http.MethodPatch, "statefulsets/"+set.Metadata.Name+"/scale", []object{
		{"op": "test", "path": "/spec/replicas", "value": ordinal + 1},
		{"op": "replace", "path": "/spec/replicas", "value": ordinal},
	}, nil); err != nil {
		return err
	}
	if err := r.wait(ctx, 2*pollInterval, func() error {
		_, health, err := r.observe(ctx)
		if err == nil && health.member(name).HoldsData() {
			err = fmt.Errorf("%s has not left the ring", name)
		}
		return err
	}); err != nil || !emptied {
		return err
	}

	// The ingester has reported that its samples are in the bucket, and it has checked that again
	// before it left the ring.
	r.logf("deleting the volume of %s", name)
	return r.kubernetes(ctx, http.MethodDelete, "persistentvolumeclaims/data-"+name, nil, nil)
}

// emptyIngester requests that an ingester uploads its samples. It returns an error until the pod may
// be stopped. emptied is false for a pod that holds no samples and cannot process the request, such as
// a new pod that cannot be scheduled or cannot join the ring.
func (r *rollout) emptyIngester(ctx context.Context, name string) (emptied bool, err error) {
	in, health, err := r.observe(ctx)
	if err != nil {
		return false, err
	}
	if err := health.checkSpareZone(); err != nil {
		return false, err
	}
	p := in.pod(name)
	if !health.member(name).HoldsData() && (p == nil || !p.ready()) {
		return false, nil
	}
	if p == nil || !p.running() {
		return false, fmt.Errorf("%s is a ring member, but does not run", name)
	}

	var status struct {
		Emptied bool
		Error   string
	}
	if err := r.call(ctx, p, http.MethodPost, shutdownPath, &status); err != nil {
		return false, err
	}
	if !status.Emptied {
		return false, fmt.Errorf("%s uploads its samples. %s", name, status.Error)
	}
	return true, nil
}

// observe returns the current installation and the health of its cluster.
func (r *rollout) observe(ctx context.Context) (*installation, *clusterHealth, error) {
	in, err := r.installation(ctx)
	if err != nil {
		return nil, nil, err
	}
	health, err := r.health(ctx, in)
	return in, health, err
}

// releaseReplicas removes the record that this command or "kubectl scale" owns the number of replicas.
// Otherwise, the server-side apply of Helm 4 would reject the next change of that number as a conflict.
func (r *rollout) releaseReplicas(ctx context.Context, name string) error {
	var set statefulSet
	if err := r.kubernetes(ctx, http.MethodGet, "statefulsets/"+name, nil, &set); err != nil {
		return err
	}
	var patch []object
	for i, owner := range set.Metadata.ManagedFields {
		if owner.Subresource == "scale" {
			path := "/metadata/managedFields/" + strconv.Itoa(i-len(patch)/2)
			patch = append(patch,
				object{"op": "test", "path": path + "/subresource", "value": "scale"},
				object{"op": "remove", "path": path})
		}
	}
	if patch == nil {
		return nil
	}
	return r.kubernetes(ctx, http.MethodPatch, "statefulsets/"+name, patch, nil)
}

// resize grows the volumes whose wanted size has changed. It then deletes their StatefulSets without
// the pods, because the claim template is immutable. It deletes nothing if a storage class or a quota
// rejects one of the sizes.
func (r *rollout) resize(ctx context.Context, sets []statefulSet, wanted map[string]wantedSet) error {
	var changed []metadata
	for _, set := range sets {
		w, templates := wanted[set.Metadata.Name], set.Spec.VolumeClaimTemplates
		if w.size.IsZero() || len(templates) == 0 || w.size.Equal(templates[0].Spec.Resources.Requests.Storage) {
			continue
		}
		if err := r.growClaims(ctx, set.Metadata.Name, w); err != nil {
			return err
		}
		changed = append(changed, set.Metadata)
	}
	for _, set := range changed {
		if err := r.orphanPods(ctx, set); err != nil {
			return err
		}
	}
	return nil
}

// growClaims grows the volumes of a StatefulSet. Volumes cannot shrink, so a smaller size applies only
// to new claims.
func (r *rollout) growClaims(ctx context.Context, name string, w wantedSet) error {
	claims, err := list[claim](ctx, r, "persistentvolumeclaims")
	if err != nil {
		return err
	}
	for _, c := range claims {
		prefix, ordinal := c.Metadata.splitOrdinal()
		if prefix != "data-"+name || ordinal >= w.replicas || w.size.Cmp(c.Spec.Resources.Requests.Storage) <= 0 {
			continue
		}
		r.logf("growing volume %s to %s", c.Metadata.Name, &w.size)
		if err := r.kubernetes(ctx, http.MethodPatch, "persistentvolumeclaims/"+c.Metadata.Name,
			[]object{{"op": "replace", "path": "/spec/resources/requests/storage", "value": w.size}}, nil); err != nil {
			return err
		}
	}
	return nil
}

// orphanPods deletes a StatefulSet without its pods, and waits until the deletion is complete.
func (r *rollout) orphanPods(ctx context.Context, set metadata) error {
	name := set.Name
	r.logf("deleting StatefulSet %s without its pods, to change its claim template", name)
	if err := r.delete(ctx, "statefulsets", set, "Orphan"); err != nil {
		return err
	}
	return r.wait(ctx, 0, func() error {
		switch err := r.kubernetes(ctx, http.MethodGet, "statefulsets/"+name, nil, nil); {
		case errors.Is(err, errNotFound):
			return nil
		case err != nil:
			return err
		default:
			return fmt.Errorf("the deletion of StatefulSet %s is in progress", name)
		}
	})
}
