package tenant

import (
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
)

// commonSourceLabels are source labels for every tenant that does not declare them as replica labels.
const commonSourceLabels = "cluster, datacenter, env, environment, prometheus, region, site, tenant_id"

// BlockLabels classifies the external labels of imported blocks. Callers must not modify the lists.
type BlockLabels struct {
	// Replica lists the labels that distinguish copies of the same series. It is sorted, and takes
	// precedence over Source.
	Replica []string
	// Source lists the labels that distinguish different series.
	Source []string
}

func (v *Values) registerBlockLabelFlags(f *flag.FlagSet) {
	f.Var(&v.BlockReplicaLabels, "limits.block-replica-labels",
		"External labels of imported blocks that identify a replica, in addition to limits.ha_replica_label. "+
			"Queries remove these labels and deduplicate the replicas.")
	f.Var(&v.BlockSourceLabels, "limits.block-source-labels",
		"External labels of imported blocks that identify different sources, in addition to "+
			"limits.ha_cluster_label, "+commonSourceLabels+". A query fails if its blocks overlap in time and "+
			"differ only in labels that are neither source labels nor replica labels, because it could count "+
			"samples twice.")
}

// parseBlockLabels validates and returns the classes of external labels.
func (v *Values) parseBlockLabels() (BlockLabels, error) {
	var errs []error
	parse := func(setting string, list NameList, more ...string) []string {
		names, err := list.parse()
		if err != nil {
			errs = append(errs, fmt.Errorf("%s is invalid: the list %w", setting, err))
		}
		names = slices.DeleteFunc(append(names, more...), func(name string) bool { return name == "" })
		slices.Sort(names)
		return slices.Compact(names)
	}
	parsed := BlockLabels{
		Replica: parse("block_replica_labels", v.BlockReplicaLabels, v.HAReplicaLabel),
		Source: parse("block_source_labels", v.BlockSourceLabels,
			append(strings.Split(commonSourceLabels, ", "), v.HAClusterLabel)...),
	}
	return parsed, errors.Join(errs...)
}
