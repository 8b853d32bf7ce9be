{{/* Is not empty if requests need a token. */}}
{{- define "duramen.authEnabled" -}}
{{- if or .Values.auth.existingSecret .Values.auth.credentials }}true{{ end }}
{{- end }}

{{/* Fails if clients need no token. The arguments are the root context and the object that exposes the servers. */}}
{{- define "duramen.requireTokens" -}}
{{- if not (or (include "duramen.authEnabled" (first .)) (first .).Values.auth.exposeWithoutTokens) }}
  {{- $advice := "set auth.existingSecret, or set auth.exposeWithoutTokens if a proxy authenticates the clients" }}
  {{- fail (print (last .) " would let every client read and write all data: " $advice) }}
{{- end }}
{{- end }}

{{/* The Secret with monitor-token and test-token, if any. */}}
{{- define "duramen.tokenSecret" -}}
{{ .Values.auth.existingSecret | default .Values.auth.filesSecret | default "" }}
{{- end }}

{{/* The credentials file from the values. It has no secrets, only hashes and paths. */}}
{{- define "duramen.credentials" -}}
{{- $issuers := .Values.auth.issuers | default list }}
{{- with .Values.auth.serviceAccountIssuer }}
  {{- $issuer := dict "name" "kubernetes" "url" . "audiences" (list "duramen") }}
  {{- /* The discovery document names an address of the API server that pods may not reach. */}}
  {{- $issuer = set $issuer "jwks_url" "https://kubernetes.default.svc/openid/v1/jwks" }}
  {{- $issuers = append $issuers (set $issuer "http_client_file" "/etc/duramen/kubernetes/client.yaml") }}
{{- end }}
{{- dict "issuers" $issuers "credentials" .Values.auth.credentials | toYaml }}
{{- end }}

{{/* The pod annotation that becomes client.yaml. The API server returns its keys only to a service account. */}}
{{- define "duramen.kubernetesClient" -}}
duramen/kubernetes-client: "{authorization: {credentials_file: token}, tls_config: {ca_file: ca.crt}}"
{{- end }}

{{/* The volumes with the files that issuers refer to. */}}
{{- define "duramen.issuerVolumes" -}}
{{- with .Values.auth.filesSecret }}
- {name: auth-files, secret: {secretName: {{ . | quote }}}}
{{- end }}
{{- if .Values.auth.serviceAccountIssuer }}
- name: kubernetes
  projected:
    sources:
      - serviceAccountToken: {path: token}
      - configMap: {name: kube-root-ca.crt}
      - downwardAPI:
          items:
            - {path: client.yaml, fieldRef: {fieldPath: "metadata.annotations['duramen/kubernetes-client']"}}
{{- end }}
{{- end }}
