{{/*
The metadata of a hook. The arguments are the root context, a name suffix, the weight, and the phases:
"pre", "post" or both. A hook runs in its phases of an installation, an upgrade and a rollback.

Argo CD would run a "post" hook only after all pods are ready, so the hook could not repair a pod. The hook therefore
runs in the phase and the wave of the workloads. Argo CD applies Jobs after StatefulSets.
*/}}
{{- define "duramen.hookMetadata" -}}
{{- $annotations := include "duramen.hookAnnotations" . | fromYaml }}
{{- include "duramen.metadata" (list (first .) (index . 1) (dict "annotations" $annotations)) }}
{{- end }}

{{- define "duramen.hookAnnotations" -}}
{{- $events := list }}
{{- $phases := list }}
{{- range slice . 3 }}
  {{- $events = concat $events (list (print . "-install") (print . "-upgrade") (print . "-rollback")) }}
  {{- $phases = append $phases (eq . "pre" | ternary "PreSync" "Sync") }}
{{- end }}
{{- $wave := get ((first .).Values.commonAnnotations | default dict) "argocd.argoproj.io/sync-wave" | atoi -}}
helm.sh/hook: {{ join "," $events }}
helm.sh/hook-weight: {{ index . 2 | quote }}
helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
helm.sh/hook-output-log-policy: hook-failed
argocd.argoproj.io/hook: {{ join "," $phases }}
argocd.argoproj.io/sync-wave: {{ has "Sync" $phases | ternary 0 (index . 2) | add $wave | quote }}
argocd.argoproj.io/hook-delete-policy: BeforeHookCreation,HookSucceeded
{{- end }}

{{/* The retry policy of a hook Job. An evicted pod is replaced, but a failed command is final. */}}
{{- define "duramen.hookJob" -}}
backoffLimit: 2
podFailurePolicy:
  rules:
    - {action: Ignore, onPodConditions: [{type: DisruptionTarget, status: "True"}]}
    - {action: FailJob, onExitCodes: {operator: In, values: [1, 2, 3]}}
{{- end }}

{{/* The labels and annotations that the values add to hook, test and backup pods. */}}
{{- define "duramen.jobPodExtras" -}}
{{ dict "labels" .Values.rollout.podLabels "annotations" .Values.rollout.podAnnotations | toYaml }}
{{- end }}

{{/* The metadata of a Job's pod. The arguments are those of duramen.labelsAndAnnotations. */}}
{{- define "duramen.jobPodMetadata" -}}
{{ include "duramen.labelsAndAnnotations" (append . (include "duramen.jobPodExtras" (first .) | fromYaml)) }}
{{- end }}

{{- define "duramen.hookContainer" -}}
{{- $default := dict "requests" (dict "cpu" "10m" "memory" "64Mi") "limits" (dict "memory" "256Mi") -}}
{{ include "duramen.container" . }}
resources:
  {{- .Values.rollout.resources | default $default | toYaml | nindent 2 }}
{{- end }}

{{/* The spec of a Job that runs "duramenctl rollout". The arguments are the root context and a list of arguments. */}}
{{- define "duramen.rolloutJob" -}}
{{- $ := first . }}
{{- $args := last . -}}
{{ include "duramen.hookJob" $ }}
template:
  metadata:
    {{- $annotations := dict "kubectl.kubernetes.io/default-container" "rollout" }}
    {{- include "duramen.jobPodMetadata" (list $ (dict "annotations" $annotations)) | nindent 4 }}
  spec:
    restartPolicy: Never
    serviceAccountName: {{ include "duramen.hookServiceAccount" $ | quote }}
    automountServiceAccountToken: true
    {{- include "duramen.podSpec" (list $ dict) | nindent 4 }}
    containers:
      - name: rollout
        {{- include "duramen.hookContainer" $ | nindent 8 }}
        command: [/bin/duramenctl, rollout, {{ first $args }}]
        args:
          - -namespace={{ include "duramen.namespace" $ }}
          - -release={{ $.Release.Name }}
          - -chart={{ $.Chart.Name }}
          - -key-secrets={{ include "duramen.keySecrets" $ }}
          - -timeout={{ $.Values.rollout.timeout }}
          {{- range rest $args }}
          - {{ . }}
          {{- end }}
{{- end }}
