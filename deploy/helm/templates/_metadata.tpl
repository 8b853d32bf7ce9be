{{/* Merges a list of maps, which may be nil. A later entry replaces an earlier one, and null removes it. */}}
{{- define "duramen.overlay" -}}
{{- $all := dict }}
{{- range . }}{{ range $key, $value := . }}{{ $all = set $all $key $value }}{{ end }}{{ end }}
{{- range $key, $value := $all }}{{ if kindIs "invalid" $value }}{{ $all = unset $all $key }}{{ end }}{{ end }}
{{- toYaml $all }}
{{- end }}

{{/*
The labels and annotations of every object and pod. The arguments are the root context, and any number of maps
with the optional entries "labels" and "annotations". The label duramen/chart separates the aliases of a subchart.
*/}}
{{- define "duramen.labelsAndAnnotations" -}}
{{- $ := first . }}
{{- $labels := list $.Values.commonLabels }}
{{- $annotations := list $.Values.commonAnnotations }}
{{- range compact (rest .) }}
  {{- $labels = append $labels .labels }}
  {{- $annotations = append $annotations .annotations }}
{{- end }}
{{- $own := set (include "duramen.labels" $ | fromYaml) "duramen/chart" $.Chart.Name -}}
labels:
  {{- include "duramen.overlay" (prepend $labels $own) | nindent 2 }}
{{- with include "duramen.overlay" $annotations | fromYaml }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/*
The metadata of an object. The arguments are the root context, a name suffix, and maps as for
duramen.labelsAndAnnotations. Their entries "name" and "namespace" replace the defaults.
*/}}
{{- define "duramen.metadata" -}}
{{- $ := first . }}
{{- $extras := rest (rest .) }}
{{- $given := include "duramen.overlay" $extras | fromYaml }}
{{- /* Pod templates lack these labels, so that a new chart version alone restarts no pod. */}}
{{- $labels := dict "app.kubernetes.io/managed-by" $.Release.Service "app.kubernetes.io/version" $.Chart.AppVersion }}
{{- $labels = set $labels "helm.sh/chart" (print "duramen-" $.Chart.Version | replace "+" "_") }}
{{- range $key, $_ := $.Values.commonLabels }}{{ $labels = unset $labels $key }}{{ end -}}
name: {{ $given.name | default (list (include "duramen.name" $) (index . 1) | compact | join "-") | toYaml }}
namespace: {{ $given.namespace | default (include "duramen.namespace" $) | quote }}
{{ include "duramen.labelsAndAnnotations" (concat (list $ (dict "labels" $labels)) $extras) }}
{{- end }}
