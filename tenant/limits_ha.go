package tenant

import (
	"errors"
	"flag"
	"fmt"
	"time"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/internal/settings/duration"
)

// The range of ha_failover_timeout.
const (
	// MinHAFailoverTimeout is longer than a lease and the gap after it. A shorter timeout could not
	// speed up a failover.
	MinHAFailoverTimeout = 20 * time.Second
	MaxHAFailoverTimeout = 10 * time.Minute
)

func (v *Values) registerHAFlags(f *flag.FlagSet) {
	f.StringVar(&v.HAClusterLabel, "limits.ha-cluster-label", "cluster",
		"Label that identifies a Prometheus HA pair. Series are deduplicated only if they have both this label and "+
			"the label limits.ha_replica_label.")
	f.StringVar(&v.HAReplicaLabel, "limits.ha-replica-label", "__replica__",
		"Label that identifies a replica within a Prometheus HA pair. Only the samples of the leader are stored, "+
			"without this label. An empty value disables deduplication.")
	duration.Var(f, &v.HAFailoverTimeout, "limits.ha-failover-timeout", MinHAFailoverTimeout,
		"Time without new samples from the leader of an HA pair after which another replica becomes the leader. It "+
			"should be longer than the longest pause between the pair's writes. Must be between 20s and 10m.")
	f.IntVar(&v.MaxHAClusters, "limits.max-ha-clusters", 1000,
		"Maximum number of HA pairs per tenant. A pair counts until 6 hours after its last sample. Samples of "+
			"additional pairs are rejected with 400 and reason too_many_ha_clusters.")
}

func (v *Values) validateHA() error {
	var errs []error
	if v.HAClusterLabel == "" {
		errs = append(errs, errors.New(`ha_cluster_label is ""; must be a label name, such as cluster`))
	}
	if v.HAReplicaLabel == model.MetricNameLabel || v.HAReplicaLabel == v.HAClusterLabel {
		errs = append(errs, fmt.Errorf("ha_replica_label is %q; must differ from ha_cluster_label and from %s",
			v.HAReplicaLabel, model.MetricNameLabel))
	}
	if v.HAFailoverTimeout < MinHAFailoverTimeout || v.HAFailoverTimeout > MaxHAFailoverTimeout {
		errs = append(errs, fmt.Errorf("ha_failover_timeout is %s; must be between 20s and 10m",
			duration.Text(v.HAFailoverTimeout)))
	}
	if v.MaxHAClusters < 1 {
		errs = append(errs, fmt.Errorf("max_ha_clusters is %d; must be at least 1", v.MaxHAClusters))
	}
	return errors.Join(errs...)
}
