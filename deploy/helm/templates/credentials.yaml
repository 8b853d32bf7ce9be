{{- if .Values.auth.credentials -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "duramen.metadata" (list . "credentials") | nindent 2 }}
data:
  credentials.yaml: |
    {{- include "duramen.credentials" . | nindent 4 }}
{{- end }}
