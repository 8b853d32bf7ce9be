{{- range $w := include "duramen.workloads" . | fromYamlArray }}
{{- $scaled := dig "autoscaling" "enabled" false $w }}
---
apiVersion: apps/v1
kind: {{ if $w.storage }}StatefulSet{{ else }}Deployment{{ end }}
metadata:
  {{- $labels := include "duramen.workloadLabels" (list $ $w) | fromYaml }}
  {{- include "duramen.metadata" (list $ "" (dict "name" $w.name "labels" $labels)) | nindent 2 }}
spec:
  {{- if not $scaled }}
  replicas: {{ $w.replicas }}{{ if $w.ingester }} # Only "duramenctl rollout prepare" may lower it.{{ end }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "duramen.workloadLabels" (list $ $w) | nindent 6 }}
  {{- if $w.storage }}
  serviceName: {{ include "duramen.name" $ }}-members
  podManagementPolicy: Parallel
  {{- if ne $.Values.shape "single" }}
  updateStrategy: {type: OnDelete} # "duramenctl rollout restart" replaces the pods.
  {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      {{- /* The template is immutable, so it must not have the common labels. */}}
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with include "duramen.storageClass" $ }}
        storageClassName: {{ trimPrefix "-" . | quote }}
        {{- end }}
        resources: {requests: {storage: {{ $w.storage }}}}
  {{- else }}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 25%}
  {{- end }}
  template:
    {{- include "duramen.serverPod" (list $ $w) | nindent 4 }}
{{- if $scaled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  {{- include "duramen.metadata" (list $ "" (pick $w "name")) | nindent 2 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: {{ $w.name }}}
  minReplicas: {{ $w.replicas }}
  maxReplicas: {{ $w.autoscaling.maxReplicas }}
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: {{ $w.autoscaling.cpuUtilization }}}
{{- end }}
{{- end }}
