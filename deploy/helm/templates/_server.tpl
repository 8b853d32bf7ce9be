{{/*
The configuration file. It is stored in an annotation of the pod template, not in a ConfigMap. A change
thus makes the pods outdated, and a container that restarts during a rollout keeps its configuration.
*/}}
{{- define "duramen.config" -}}
{{- $bucket := omit .Values.bucket "existingSecret" | deepCopy }}
{{- /* Kubernetes routes requests to a pod for a few seconds after its termination has begun. */}}
{{- $config := dict "server" (dict "shutdown_delay" "5s") }}
{{- with $bucket }}{{ $config = set $config "bucket" . }}{{ end }}
{{- if (.Values.backup | default dict).enabled }}
  {{- $config = set $config "backup" (dict "max_age" .Values.backup.maxAge) }}
{{- end }}
{{- mergeOverwrite $config (deepCopy .Values.settings) | toYaml }}
{{- end }}

{{- define "duramen.overrides" -}}
{{- $file := dict "overrides" .Values.overrides }}
{{- with .Values.defaults }}{{ $_ := set $file "defaults" . }}{{ end }}
{{- toYaml $file }}
{{- end }}

{{/* The Secret with alertmanager.yml, if a workload needs it. The arguments are the root context and the workload. */}}
{{- define "duramen.alertmanagerSecret" -}}
{{- if has (last .).component (list "server" "ruler") }}{{ (first .).Values.alertmanagerSecret | default "" }}{{ end }}
{{- end }}

{{/* The flags of a server. The arguments are the root context and the workload. */}}
{{- define "duramen.args" -}}
{{- $ := first . }}
{{- $w := last . -}}
- -target={{ eq $w.component "server" | ternary "all" $w.component }}
- -config.file=/etc/duramen/config/duramen.yaml
- -limits.overrides-file=/etc/duramen/overrides/overrides.yaml
{{- if include "duramen.authEnabled" $ }}
- -auth.credentials-file=/etc/duramen/auth/credentials.yaml
{{- else }}
- -auth.external=true
{{- end }}
{{- if include "duramen.alertmanagerSecret" . }}
- -ruler.alertmanager-config-file=/etc/duramen/alertmanager/alertmanager.yml
{{- end }}
- -data-dir=/data
- -server.http-listen-address=:9009
{{- if ne $.Values.shape "single" }}
- -server.grpc-listen-address=:9095
- -memberlist.bind-address=:7946
- -memberlist.advertise-address=$(POD_IP)
- -memberlist.join={{ include "duramen.name" $ }}-members.{{ include "duramen.namespace" $ }}.svc:7946
- -memberlist.cluster-label={{ include "duramen.name" $ }}.{{ include "duramen.namespace" $ }}
- -ring.instance-id=$(POD_NAME)
- -ring.instance-addr=$(POD_IP)
{{- if not (or (include "duramen.zonesArePinned" $) (dig "ring" "failure_domain" "" $.Values.settings)) }}
- -ring.failure-domain=node
{{- end }}
{{- with $w.zone }}
- -ring.instance-zone={{ .name }}
{{- end }}
{{- end }}
{{- end }}

{{/* The environment of a server, except for the cluster keys. It ends inside the list "env". */}}
{{- define "duramen.env" -}}
{{- if or .Values.extraEnvFrom .Values.bucket.existingSecret -}}
envFrom:
  {{- with .Values.extraEnvFrom }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
  {{- with .Values.bucket.existingSecret }}
  - secretRef: {name: {{ . | quote }}}
  {{- end }}
{{ end -}}
env:
  - name: POD_NAME
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  - name: POD_IP
    valueFrom: {fieldRef: {fieldPath: status.podIP}}
  {{- with .Values.extraEnv }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}

{{- define "duramen.volumeMounts" -}}
- {name: data, mountPath: /data}
- {name: tmp, mountPath: /tmp}
- {name: config, mountPath: /etc/duramen/config, readOnly: true}
- {name: overrides, mountPath: /etc/duramen/overrides, readOnly: true}
{{- if include "duramen.authEnabled" . }}
- {name: auth, mountPath: /etc/duramen/auth, readOnly: true}
{{- end }}
{{- if .Values.auth.filesSecret }}
- {name: auth-files, mountPath: /etc/duramen/auth-files, readOnly: true}
{{- end }}
{{- if .Values.auth.serviceAccountIssuer }}
- {name: kubernetes, mountPath: /etc/duramen/kubernetes, readOnly: true}
{{- end }}
{{- with .Values.extraVolumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The volumes of a server, except for "data", generated tokens, and overrides and credentials from the values. */}}
{{- define "duramen.volumes" -}}
- {name: tmp, emptyDir: {}}
- name: config
  downwardAPI:
    items:
      - {path: duramen.yaml, fieldRef: {fieldPath: "metadata.annotations['duramen/config']"}}
{{- with .Values.auth.existingSecret }}
- name: auth
  secret:
    secretName: {{ . | quote }}
    items: [{key: credentials.yaml, path: credentials.yaml}]
{{- end }}
{{- include "duramen.issuerVolumes" . }}
{{- with .Values.overridesSecret }}
- name: overrides
  secret:
    secretName: {{ . | quote }}
    items: [{key: overrides.yaml, path: overrides.yaml}]
{{- end }}
{{- with .Values.extraVolumes }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The chart's annotations of a server pod. The arguments are the root context and the workload. */}}
{{- define "duramen.serverAnnotations" -}}
{{- $ := first . -}}
duramen/config: |
  {{- include "duramen.config" $ | nindent 2 }}
{{- /*
A pod reads the Secret only at its start, so a changed Secret must make the pods outdated. The UID is a salt.
"helm template" has no access to the cluster, and omits the annotation.
*/}}
{{- with $.Values.bucket.existingSecret }}
{{- with lookup "v1" "Secret" (include "duramen.namespace" $) . }}
duramen/bucket-secret-checksum: {{ list .metadata.uid .data | toJson | sha256sum | quote }}
{{- end }}
{{- end }}
{{- with include "duramen.alertmanagerSecret" . }}
{{- with lookup "v1" "Secret" (include "duramen.namespace" $) . }}
duramen/alertmanager-secret-checksum: {{ list .metadata.uid .data | toJson | sha256sum | quote }}
{{- end }}
{{- end }}
{{- if $.Values.auth.serviceAccountIssuer }}
{{- include "duramen.kubernetesClient" $ | nindent 0 }}
{{- end }}
kubectl.kubernetes.io/default-container: duramen
{{- end }}

{{/* The pod template of a workload. The arguments are the root context and the workload. */}}
{{- define "duramen.serverPod" -}}
{{- $ := first . }}
{{- $w := last . -}}
metadata:
  {{- $own := dict "labels" (include "duramen.workloadLabels" . | fromYaml) }}
  {{- $own = set $own "annotations" (include "duramen.serverAnnotations" . | fromYaml) }}
  {{- $shared := dict "labels" $.Values.podLabels "annotations" $.Values.podAnnotations }}
  {{- $role := dict "labels" $w.podLabels "annotations" $w.podAnnotations }}
  {{- include "duramen.labelsAndAnnotations" (list $ $own $shared $role) | nindent 2 }}
spec:
  {{- include "duramen.podAccount" $ | nindent 2 }}
  {{- include "duramen.podSpec" . | nindent 2 }}
  {{- /* An ingester that leaves the ring uploads for up to 10 minutes. A query runs for up to 2 minutes. */}}
  terminationGracePeriodSeconds: {{ if $w.ingester }}1200{{ else }}150{{ end }}
  {{- with include "duramen.topologySpread" . | fromYamlArray }}
  topologySpreadConstraints:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with concat ($.Values.initContainers | default list) ($w.initContainers | default list) }}
  initContainers:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  containers:
    - name: duramen
      {{- include "duramen.container" $ | nindent 6 }}
      args:
        {{- include "duramen.args" . | nindent 8 }}
      {{- include "duramen.env" $ | nindent 6 }}
        {{- with include "duramen.keySecrets" $ }}
        {{- $keys := list }}
        {{- range $i, $secret := splitList "," . }}
        - name: CLUSTER_KEY_{{ $i }}
          valueFrom: {secretKeyRef: {name: {{ $secret | quote }}, key: key}}
        {{- $keys = append $keys (printf "$(CLUSTER_KEY_%d)" $i) }}
        {{- end }}
        - name: DURAMEN_MEMBERLIST_ENCRYPTION_KEYS
          value: {{ join "," $keys | quote }}
        {{- end }}
      ports:
        - {name: http, containerPort: 9009}
        {{- if ne $.Values.shape "single" }}
        - {name: grpc, containerPort: 9095}
        - {name: gossip, containerPort: 7946}
        {{- end }}
      # There is no liveness probe, because a restart repairs none of the problems that it could detect.
      readinessProbe:
        httpGet: {path: "/ready?for=eviction", port: http}
        periodSeconds: 3
        timeoutSeconds: 3
      resources:
        {{- toYaml $w.resources | nindent 8 }}
      volumeMounts:
        {{- include "duramen.volumeMounts" $ | nindent 8 }}
        {{- if include "duramen.alertmanagerSecret" . }}
        - {name: alertmanager, mountPath: /etc/duramen/alertmanager, readOnly: true}
        {{- end }}
    {{- with concat ($.Values.extraContainers | default list) ($w.extraContainers | default list) }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  volumes:
    {{- with include "duramen.alertmanagerSecret" . }}
    - {name: alertmanager, secret: {secretName: {{ . | quote }}}}
    {{- end }}
    {{- if not $w.storage }}
    - {name: data, emptyDir: {}}
    {{- end }}
    {{- if not $.Values.overridesSecret }}
    - {name: overrides, configMap: {name: {{ include "duramen.name" $ }}-overrides}}
    {{- end }}
    {{- if $.Values.auth.credentials }}
    - {name: auth, configMap: {name: {{ include "duramen.name" $ }}-credentials}}
    {{- end }}
    {{- with include "duramen.generatedSecret" $ }}
    - name: auth
      secret:
        secretName: {{ . | quote }}
        items: [{key: credentials.yaml, path: credentials.yaml}]
    {{- end }}
    {{- include "duramen.volumes" $ | nindent 4 }}
{{- end }}
