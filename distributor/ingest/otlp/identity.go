package otlp

import (
	"fmt"

	"github.com/prometheus/common/model"
	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/duramendb/duramen/protocol/delta"
)

// Prometheus' converter omits some parts of the identity of a stream. The functions in this file move these parts
// to where the converter turns them into labels. Their results are stored, so they must never change.

const (
	// instanceAttribute is the resource attribute that becomes the label "instance".
	instanceAttribute = "service.instance.id"
	// nameAttribute and namespaceAttribute become the label "job".
	nameAttribute      = "service.name"
	namespaceAttribute = "service.namespace"
	// unnamedScope is the name for a scope that has only other properties.
	unnamedScope = "unknown"
)

// deriveInstance gives a resource without an instance ID the hash of its attributes as that ID, unless the label
// "job" already holds all attributes.
//
// A resource with an ID is unchanged, because OpenTelemetry requires the ID to be unique. A further label per
// instance would break all queries that aggregate "without (instance)".
func (c *conversion) deriveInstance(resource pcommon.Map) {
	if !c.settings.deriveInstance || textOf(resource, instanceAttribute) != "" {
		return
	}
	replicaKey, _ := c.settings.findLabel(resource, c.settings.replicaLabel)
	for key := range resource.All() {
		if key != nameAttribute && key != namespaceAttribute && key != instanceAttribute && key != replicaKey {
			resource.PutStr(instanceAttribute, fmt.Sprintf("%016x", c.hashAttributes(resource)))
			return
		}
	}
}

// nameScopes names the scopes whose other properties the converter would ignore.
func (c *conversion) nameScopes(rm pmetric.ResourceMetrics) {
	for _, sm := range rm.ScopeMetrics().All() {
		scope := sm.Scope()
		if scope.Name() == "" && (scope.Version() != "" || sm.SchemaUrl() != "" || scope.Attributes().Len() > 0) {
			scope.SetName(unnamedScope)
		}
	}
}

// exportTargetLabels adds the prefix "exported_" to the attributes "job" and "instance" of points, if the
// resource would overwrite them with another value. A scrape by Prometheus does the same.
func (c *conversion) exportTargetLabels(resource pcommon.Map, points []point) error {
	if !c.settings.deriveInstance {
		return nil
	}
	job := textOf(resource, nameAttribute)
	if namespace, ok := resource.Get(namespaceAttribute); ok && job != "" {
		job = namespace.AsString() + "/" + job
	}
	instance := textOf(resource, instanceAttribute)
	for _, l := range [...][2]string{{model.JobLabel, job}, {model.InstanceLabel, instance}} {
		name, target := l[0], l[1]
		for i := 0; i < len(points) && target != ""; i++ {
			attributes := points[i].attributes
			own := textOf(attributes, name)
			if own == "" || own == target || textOf(attributes, model.ExportedLabelPrefix+name) != "" {
				continue
			}
			if err := c.request.Charge(len(own) + 2*smallBytes); err != nil {
				return err
			}
			attributes.Remove(name)
			attributes.PutStr(model.ExportedLabelPrefix+name, own)
		}
	}
	return nil
}

// markDeltas adds the label with which queries recognize deltas.
func (c *conversion) markDeltas(points []point) error {
	for i := range points {
		if !points[i].isDelta {
			continue
		}
		attributes := points[i].attributes
		if err := c.request.Charge((attributes.Len() + 1) * smallBytes); err != nil {
			return err
		}
		attributes.EnsureCapacity(attributes.Len() + 1)
		attributes.PutStr(delta.Label, delta.Value)
	}
	return nil
}

// textOf returns an attribute as a label value, or "" if it is missing.
func textOf(attributes pcommon.Map, key string) string {
	if value, ok := attributes.Get(key); ok {
		return value.AsString()
	}
	return ""
}
