{{- if include "duramen.creates" .Values.serviceAccount -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "duramen.metadata" (list . "" .Values.serviceAccount) | nindent 2 }}
automountServiceAccountToken: {{ include "duramen.automount" . }}
{{- end }}
