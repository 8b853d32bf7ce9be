package deploy

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestChartRoutesClientsToTheirOwnZone(t *testing.T) {
	const annotation = "service.kubernetes.io/topology-mode"
	type routing struct{ field, annotation any }
	none, byField, byAnnotation := routing{}, routing{field: "PreferClose"}, routing{annotation: "Auto"}

	for name, c := range map[string]struct {
		version, shape, service string
		write, read             routing
	}{
		"oldest version":   {"1.29.0", "roles", "{}", byAnnotation, byAnnotation},
		"alpha field":      {"1.30.9", "cluster", "{}", byAnnotation, byAnnotation},
		"vendor suffix":    {"1.31.0-eks-a737599", "roles", "{}", byField, byField},
		"cluster":          {"1.34.0", "cluster", "{}", byField, byField},
		"single":           {"1.34.0", "single", "{}", none, none},
		"disabled":         {"1.34.0", "roles", "{preferSameZone: false}", none, none},
		"disabled for one": {"1.29.0", "roles", "{write: {preferSameZone: false}}", none, byAnnotation},
		"explicit field": {
			"1.34.0", "roles", "{read: {trafficDistribution: PreferSameNode}}",
			byField,
			routing{field: "PreferSameNode"},
		},
		"explicit annotation": {
			"1.34.0", "roles", "{read: {annotations: {" + annotation + ": Disabled}}}",
			byField,
			routing{annotation: "Disabled"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			objects, text := renderChart(t, repoPath(t, "deploy/helm"), "service: "+c.service,
				"--kube-version="+c.version, "--set=fullnameOverride=d,bucket.backend=s3,shape="+c.shape)
			require.NotContains(t, text, "preferSameZone")
			for service, want := range map[string]routing{
				"write": c.write, "read": c.read, "ruler": none, "compactor": none, "members": none,
			} {
				o := objects["Service/d-"+service]
				require.NotNil(t, o, service)
				got := routing{field(o, "spec", "trafficDistribution"), field(o, "metadata", "annotations", annotation)}
				require.Equal(t, want, got, service)
			}
		})
	}
}

func TestChartClaimsOnlyTheFailureDomainOfItsPlacement(t *testing.T) {
	zones := func(sites ...string) (values string) {
		for i, site := range sites {
			values += fmt.Sprintf(`,zones[%d].name=z%[1]d,zones[%[1]d].nodeSelector.topology\.kubernetes\.io/zone=%s`,
				i, site)
		}
		return values
	}
	for values, pinned := range map[string]bool{"": false, zones("x", "x", "y"): false, zones("x", "y", "z"): true} {
		out, err := template(t, "shape=cluster,bucket.backend=s3"+values)
		require.NoError(t, err)
		text := string(out)
		require.Equal(t, !pinned, strings.Contains(text, "-ring.failure-domain=node"), values)
		require.Equal(t, !pinned, strings.Contains(text, "preferredDuringScheduling"), values)
		require.Equal(t, !pinned, strings.Contains(text, "topologyKey: topology.kubernetes.io/zone"), values)
		require.Equal(t, 3, strings.Count(text, "topologyKey: kubernetes.io/hostname"), values)
	}
}
