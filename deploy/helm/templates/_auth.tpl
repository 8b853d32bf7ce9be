{{/* Is not empty if the values provide the credentials. */}}
{{- define "duramen.ownCredentials" -}}
{{- if or .Values.auth.existingSecret .Values.auth.credentials }}true{{ end }}
{{- end }}

{{/* The Secret that the hook "prepare" fills with new tokens, if the values select no other authentication. */}}
{{- define "duramen.generatedSecret" -}}
{{- if not (or (include "duramen.ownCredentials" .) .Values.auth.exposeWithoutTokens) -}}
{{ include "duramen.name" . }}-tokens
{{- end }}
{{- end }}

{{/* Is not empty if requests need a token. */}}
{{- define "duramen.authEnabled" -}}
{{- if or (include "duramen.ownCredentials" .) (include "duramen.generatedSecret" .) }}true{{ end }}
{{- end }}

{{/* The Secret with monitor-token and test-token, if any. */}}
{{- define "duramen.tokenSecret" -}}
{{ .Values.auth.existingSecret | default .Values.auth.filesSecret | default (include "duramen.generatedSecret" .) }}
{{- end }}

{{/* The tenant of the requests with a generated token that select none. It is empty if the header is required. */}}
{{- define "duramen.defaultTenant" -}}
{{- $required := dig "tenancy" "header_required" "auto" .Values.settings | toString }}
{{- if or (eq $required "false") (and (eq $required "auto") (eq .Values.shape "single")) -}}
{{ dig "tenancy" "default_tenant" "anonymous" .Values.settings }}
{{- end }}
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
