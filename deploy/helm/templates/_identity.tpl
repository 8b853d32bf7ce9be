{{/*
Fails if an upgrade changes the namespace or the alias. The arguments are the root context, and the Services and
ConfigMaps in the namespace of the release. It ignores object names, because the same upgrade may change them.
*/}}
{{- define "duramen.checkInstalled" -}}
{{- $ := first . }}
{{- $namespaces := dict }}
{{- range last . }}
  {{- $owner := .metadata.annotations | default dict }}
  {{- $sameName := eq (get $owner "meta.helm.sh/release-name") $.Release.Name }}
  {{- if and $sameName (eq (get $owner "meta.helm.sh/release-namespace") $.Release.Namespace) }}
    {{- $alias := get (.metadata.labels | default dict) "duramen/chart" }}
    {{- if and $alias (.data).namespace }}
      {{- $_ := set $namespaces $alias .data.namespace }}
    {{- else if and (hasSuffix "-members" .metadata.name) (get ((.spec).selector | default dict) "duramen/server") }}
      {{- /* The objects of chart 0.2.0 lack the label. */}}
      {{- $_ := set $namespaces ($alias | default $.Chart.Name) $.Release.Namespace }}
    {{- end }}
  {{- end }}
{{- end }}
{{- with get $namespaces $.Chart.Name }}
  {{- if ne . (include "duramen.namespace" $) }}
    {{- fail (printf "namespaceOverride cannot change, because the volumes are in the namespace %q" .) }}
  {{- end }}
{{- else }}
  {{- range $alias, $_ := $namespaces }}
    {{- if not (has $alias ($.Values.rollout.otherAliases | default list)) }}
      {{- $advice := printf "to add %q beside it, list %q in rollout.otherAliases" $.Chart.Name $alias }}
      {{- fail (printf "the alias %q cannot change, because its volumes would be left unused; %s" $alias $advice) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
Fails if two aliases have the same selectors or object names. Their Services would mix the pods of both installations.
Each alias registers its names in .Release, which is the only map that subcharts share.
*/}}
{{- define "duramen.checkDistinct" -}}
{{- range $value, $template := dict "nameOverride" "duramen.appName" "fullnameOverride" "duramen.name" }}
  {{- $key := list $template (include "duramen.namespace" $) (include $template $) | join "/" }}
  {{- $other := get $.Release $key | default $.Template.BasePath }}
  {{- if ne $other $.Template.BasePath }}
    {{- fail (printf "%s also uses the name %q: set a different %s" (dir $other) (base $key) $value) }}
  {{- end }}
  {{- $_ := set $.Release $key $other }}
{{- end }}
{{- end }}
