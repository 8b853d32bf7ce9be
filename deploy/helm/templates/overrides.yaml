{{- if not .Values.overridesSecret -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "duramen.metadata" (list . "overrides") | nindent 2 }}
data:
  overrides.yaml: |
    {{- include "duramen.overrides" . | nindent 4 }}
{{- end }}
