{{/* The name of the application. In a subchart, .Chart.Name is the alias. */}}
{{- define "duramen.appName" -}}
{{ .Values.nameOverride | default (.Chart.Name | lower | replace "_" "-") }}
{{- end }}

{{/* Prefix of all object names. */}}
{{- define "duramen.name" -}}
{{- $app := include "duramen.appName" . }}
{{- $suffix := contains $app .Release.Name | ternary "" (print "-" $app) }}
{{- .Values.fullnameOverride | default (print .Release.Name $suffix) }}
{{- end }}

{{- define "duramen.namespace" -}}
{{ .Values.namespaceOverride | default .Release.Namespace }}
{{- end }}

{{/* Is empty if a section of the values has "create: false". With --reuse-values, newer defaults are missing. */}}
{{- define "duramen.creates" -}}
{{ if dig "create" true (. | default dict) }}true{{ end }}
{{- end }}

{{- define "duramen.serviceAccount" -}}
{{- $default := "default" }}
{{- if include "duramen.creates" .Values.serviceAccount }}{{ $default = include "duramen.name" . }}{{ end }}
{{- (.Values.serviceAccount).name | default $default }}
{{- end }}

{{- define "duramen.hookServiceAccount" -}}
{{ .Values.rollout.existingServiceAccount | default (print (include "duramen.name" .) "-rollout") }}
{{- end }}

{{- define "duramen.storageClass" -}}
{{ coalesce .Values.storageClass (.Values.global).storageClass (.Values.global).defaultStorageClass | default "" }}
{{- end }}

{{/* The HTTP port of the Services for clients. */}}
{{- define "duramen.port" -}}
{{ (.Values.service).port | default 9009 }}
{{- end }}

{{/* Labels of all objects. They appear in selectors, so they must never change. */}}
{{- define "duramen.labels" -}}
app.kubernetes.io/name: {{ include "duramen.appName" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Selects the pods that run a server, in contrast to hooks and tests. */}}
{{- define "duramen.serverLabels" -}}
{{ include "duramen.labels" . }}
duramen/server: "true"
{{- end }}

{{/* Comma-separated names of the Secrets with the cluster keys. A single node has no key. */}}
{{- define "duramen.keySecrets" -}}
{{- if ne .Values.shape "single" -}}
{{ .Values.clusterKey.secrets | join "," | default (printf "%s-key" (include "duramen.name" .)) }}
{{- end }}
{{- end }}

{{/* The component that serves a role. The arguments are the root context and the role. */}}
{{- define "duramen.componentOf" -}}
{{ eq (first .).Values.shape "roles" | ternary (last .) "server" }}
{{- end }}

{{/*
The workloads of the shape, as a YAML list. Each item has the fields of its section in the values, and:
  name       the object name
  component  the role, or "server" for all roles
  replicas   the number of pods
  ingester   true if the pods run an ingester
  zone       an item of the value "zones", if the workload belongs to one zone
A workload with the field "storage" is a StatefulSet. The others are Deployments.
*/}}
{{- define "duramen.workloads" -}}
{{- $v := .Values }}
{{- $name := include "duramen.name" . }}
{{- $all := list }}
{{- if eq $v.shape "single" }}
  {{- $all = list (merge (dict "name" $name "component" "server" "replicas" 1 "ingester" true) $v.server) }}
{{- else }}
  {{- $zonal := dict "server" $v.server }}
  {{- if eq $v.shape "roles" }}
    {{- $zonal = dict "ingester" $v.ingester "querier" $v.querier }}
    {{- $others := dict "distributor" $v.distributor "store-gateway" $v.storeGateway }}
    {{- range $component, $values := merge $others (pick $v "compactor" "ruler") }}
      {{- $all = append $all (merge (dict "name" (print $name "-" $component) "component" $component) $values) }}
    {{- end }}
  {{- end }}
  {{- range $component, $values := $zonal }}
    {{- range $v.zones }}
      {{- $w := dict "name" (print $name "-" $component "-" .name) "component" $component "zone" . }}
      {{- $w = merge $w (dict "replicas" $values.replicasPerZone "ingester" (ne $component "querier")) }}
      {{- $all = append $all (merge $w $values) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- toYaml $all }}
{{- end }}

{{/* Selects the pods of one workload. The arguments are the root context and the workload. */}}
{{- define "duramen.workloadLabels" -}}
{{- $w := last . -}}
{{ include "duramen.serverLabels" (first .) }}
app.kubernetes.io/component: {{ $w.component }}
{{- if $w.ingester }}
duramen/ingester: "true"
{{- end }}
{{- with $w.zone }}
duramen/zone: {{ .name | quote }}
{{- end }}
{{- end }}

{{/* Paths that the Ingress and the HTTPRoute send to a Service other than "read", by that Service. */}}
{{- define "duramen.paths" -}}
write:
  - /api/v1/push
  - /api/v1/write
  - /api/prom/push
  - /prometheus/api/v1/write
  - /v1/metrics
  - /otlp/v1/metrics
  - /api/v1/otlp/v1/metrics
  - /prometheus/api/v1/otlp/v1/metrics
  - /opentelemetry/v1/metrics
  - /api/v1/import/prometheus
  - /prometheus/api/v1/import/prometheus
  - /write
  - /influx
  - /api/v2/write
  - /query
  - /ping
  - /health
ruler:
  - /metrics/job
  - /metrics/job@base64
compactor:
  - /compactor
  - /purger
{{- end }}
