{{- /*
A changed namespaceOverride would leave the volumes behind, and the hooks see only the new namespace. A ConfigMap in
the namespace of the release therefore records the value. "helm template" can neither read nor create this record.
*/}}
{{- $namespace := include "duramen.namespace" . }}
{{- if .Release.IsUpgrade }}
  {{- $objects := list }}
  {{- range list "Service" "ConfigMap" }}
    {{- $objects = concat $objects ((lookup "v1" . $.Release.Namespace "").items | default list) }}
  {{- end }}
  {{- include "duramen.checkInstalled" (list . $objects) }}
{{- end }}
{{- if and (ne $namespace .Release.Namespace) (lookup "v1" "ServiceAccount" $namespace "default") }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "duramen.metadata" (list . "namespace" (dict "namespace" .Release.Namespace)) | nindent 2 }}
data:
  namespace: {{ $namespace | quote }}
{{- end }}
