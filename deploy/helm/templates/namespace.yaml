{{- /*
A changed namespaceOverride would leave the volumes behind, and the hooks see only the new namespace. A ConfigMap in
the namespace of the release therefore records the value. "helm template" can neither read nor create this record.
*/}}
{{- $name := include "duramen.name" . }}
{{- $namespace := include "duramen.namespace" . }}
{{- $installed := ((lookup "v1" "ConfigMap" .Release.Namespace (print $name "-namespace")).data).namespace }}
{{- if lookup "v1" "Service" .Release.Namespace (print $name "-members") }}
  {{- $installed = .Release.Namespace }}
{{- end }}
{{- if and .Release.IsUpgrade $installed (ne (toString $installed) $namespace) }}
  {{- fail (printf "namespaceOverride cannot change, because the volumes are in the namespace %q" $installed) }}
{{- end }}
{{- if and (ne $namespace .Release.Namespace) (lookup "v1" "ServiceAccount" $namespace "default") }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "duramen.metadata" (list . "namespace" (dict "namespace" .Release.Namespace)) | nindent 2 }}
data:
  namespace: {{ $namespace | quote }}
{{- end }}
