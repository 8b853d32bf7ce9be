{{/* The fields that all pod specs share. The arguments are the root context and the workload, if any. */}}
{{- define "duramen.podSpec" -}}
{{- $v := (first .).Values }}
{{- $w := last . }}
{{- $security := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" }}
{{- $security = set $security "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- with $v.runAsUser }}{{ $security = merge $security (dict "runAsUser" . "runAsGroup" . "fsGroup" .) }}{{ end -}}
enableServiceLinks: false # The injected DURAMEN_* variables would be read as settings.
securityContext:
  {{- include "duramen.securityContext" (list $security $v.podSecurityContext) | nindent 2 }}
{{- $secrets := list }}
{{- range list ($v.global).imagePullSecrets $v.imagePullSecrets $v.image.pullSecrets }}
  {{- range . }}{{ $secrets = append $secrets (kindIs "string" . | ternary (dict "name" .) .) }}{{ end }}
{{- end }}
{{- with uniq $secrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $w.priorityClassName | default $v.priorityClassName }}
priorityClassName: {{ . | quote }}
{{- end }}
{{- with include "duramen.overlay" (list $v.nodeSelector $w.nodeSelector ($w.zone).nodeSelector) | fromYaml }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with concat ($w.tolerations | default list) ($v.tolerations | default list) }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with include "duramen.affinity" . | fromYaml }}
affinity:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/*
The affinity from the values, and the terms that the chart needs. The arguments are those of duramen.podSpec.
The workload's field "besideServer" places the pod on the node of the server.
*/}}
{{- define "duramen.affinity" -}}
{{- $ := first . }}
{{- $w := last . }}
{{- $affinity := include "duramen.overlay" (list $.Values.affinity $w.affinity) | fromYaml }}
{{- /* Rules that keep the servers apart could leave no node for a hook. */}}
{{- if not $w.component }}{{ $affinity = pick $affinity "nodeAffinity" }}{{ end }}
{{- $servers := include "duramen.serverLabels" $ | fromYaml }}
{{- $selectors := dict }}
{{- if $w.besideServer }}
  {{- $selectors = dict "podAffinity" (dict "matchLabels" $servers) }}
{{- else if and $w.ingester $w.zone }}
  {{- /* The failure of a node must affect only one zone. */}}
  {{- $others := list (dict "key" "duramen/zone" "operator" "NotIn" "values" (list $w.zone.name)) }}
  {{- $ingesters := set $servers "duramen/ingester" "true" }}
  {{- $apart := dict "matchLabels" $ingesters "matchExpressions" $others }}
  {{- $selectors = dict "podAntiAffinity" $apart }}
  {{- if not (include "duramen.zonesArePinned" $) }}
    {{- /* Each zone should fill its own availability zone. A required rule would fail with fewer than three. */}}
    {{- $together := dict "matchLabels" (merge (dict "duramen/zone" $w.zone.name) $ingesters) }}
    {{- range $kind, $selector := dict "podAntiAffinity" $apart "podAffinity" $together }}
      {{- $preferred := "preferredDuringSchedulingIgnoredDuringExecution" }}
      {{- $rules := get $affinity $kind | default dict }}
      {{- $term := dict "topologyKey" "topology.kubernetes.io/zone" "labelSelector" $selector }}
      {{- $all := append (get $rules $preferred | default list) (dict "weight" 100 "podAffinityTerm" $term) }}
      {{- $affinity = set $affinity $kind (set $rules $preferred $all) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- range $kind, $selector := $selectors }}
  {{- $required := "requiredDuringSchedulingIgnoredDuringExecution" }}
  {{- $rules := get $affinity $kind | default dict }}
  {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
  {{- $affinity = set $affinity $kind (set $rules $required (append (get $rules $required | default list) $term)) }}
{{- end }}
{{- toYaml $affinity }}
{{- end }}

{{/* Is not empty if the node selectors place each zone in its own availability zone. */}}
{{- define "duramen.zonesArePinned" -}}
{{- $sites := list }}
{{- range .Values.zones }}
  {{- $sites = append $sites (get (.nodeSelector | default dict) "topology.kubernetes.io/zone") }}
{{- end }}
{{- if eq (compact $sites | uniq | len) (len .Values.zones) }}true{{ end }}
{{- end }}

{{/* The list of topology spread constraints. The arguments are the root context and the workload. */}}
{{- define "duramen.topologySpread" -}}
{{- $ := first . }}
{{- $w := last . }}
{{- $all := $w.topologySpreadConstraints | default $.Values.topologySpreadConstraints | default list | deepCopy }}
{{- if not $w.ingester }}
  {{- $keys := list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
  {{- range $all }}{{ $keys = without $keys .topologyKey }}{{ end }}
  {{- range $keys }}
    {{- $all = append $all (dict "topologyKey" . "maxSkew" 1 "whenUnsatisfiable" "ScheduleAnyway") }}
  {{- end }}
{{- end }}
{{- $labels := set (include "duramen.labels" $ | fromYaml) "app.kubernetes.io/component" $w.component }}
{{- range $all }}
  {{- if not (hasKey . "labelSelector") }}{{ $_ := set . "labelSelector" (dict "matchLabels" $labels) }}{{ end }}
{{- end }}
{{- toYaml $all }}
{{- end }}

{{/* The service account of the pods that use the bucket or the Services. */}}
{{- define "duramen.podAccount" -}}
serviceAccountName: {{ include "duramen.serviceAccount" . | quote }}
automountServiceAccountToken: {{ include "duramen.automount" . }}
{{- end }}

{{- define "duramen.automount" -}}
{{ or (.Values.serviceAccount).automount (.Values.serviceAccount).automountServiceAccountToken false }}
{{- end }}

{{- define "duramen.image" -}}
{{- $image := .Values.image }}
{{- $name := $image.repository }}
{{- with (.Values.global).imageRegistry | default $image.registry }}
  {{- $name = print (trimSuffix "/" .) "/" (regexReplaceAll "^(localhost|[^/]*[.:][^/]*)/" $name "") }}
{{- end }}
{{- $name }}:{{ $image.tag | default .Chart.AppVersion }}{{ with $image.digest }}@{{ . }}{{ end }}
{{- end }}

{{/* The fields that all containers of the chart share. */}}
{{- define "duramen.container" -}}
{{- $security := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true }}
{{- $security = set $security "capabilities" (dict "drop" (list "ALL")) -}}
image: {{ include "duramen.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  {{- $contexts := list $security .Values.securityContext .Values.containerSecurityContext }}
  {{- include "duramen.securityContext" $contexts | nindent 2 }}
{{- end }}

{{/* Merges a list of security contexts. As in Bitnami's charts, "enabled: false" removes all fields. */}}
{{- define "duramen.securityContext" -}}
{{- $all := include "duramen.overlay" . | fromYaml }}
{{- dig "enabled" true $all | ternary (omit $all "enabled") dict | toYaml }}
{{- end }}
