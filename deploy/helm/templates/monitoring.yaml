{{- if .Values.podMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "duramen.metadata" (list . "" .Values.podMonitor) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "duramen.serverLabels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      {{- with include "duramen.tokenSecret" . }}
      authorization:
        credentials: {name: {{ . | quote }}, key: monitor-token}
      {{- end }}
      # The alerts and dashboards expect these labels.
      relabelings:
        - {action: replace, targetLabel: job, replacement: duramen}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}

{{- if .Values.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "duramen.metadata" (list . "" .Values.prometheusRule) | nindent 2 }}
spec:
  {{- .Files.Get "files/alerts.yml" | fromYaml | toYaml | nindent 2 }}
{{- end }}

{{- if .Values.dashboards.enabled }}
{{- range $path, $_ := .Files.Glob "files/dashboards/*.json" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- $suffix := base $path | trimPrefix "duramen-" | trimSuffix ".json" | print "dashboard-" }}
  {{- include "duramen.metadata" (list $ $suffix $.Values.dashboards) | nindent 2 }}
data:
  {{ base $path }}: {{ $.Files.Get $path | toJson }}
{{- end }}
{{- end }}
