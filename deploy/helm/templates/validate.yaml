{{- /* Rejects combinations of values that the schema cannot describe. This file creates no object. */}}
{{- $config := include "duramen.config" . | fromYaml }}
{{- if and (ne .Values.shape "single") (eq (dig "bucket" "backend" "filesystem" $config) "filesystem") }}
  {{- if not (dig "bucket" "filesystem" "directory" "" $config) }}
    {{- fail (printf "the shape %q needs a bucket that all pods share: set bucket.backend" .Values.shape) }}
  {{- end }}
{{- end }}

{{- /* Helm accepts release names that are not valid in the name of a Service. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]*$" (include "duramen.name" .)) }}
  {{- fail "the release name or fullnameOverride must start with a letter and must not contain a dot" }}
{{- end }}

{{- /* Selectors, hooks and the configuration file depend on these labels and annotations. */}}
{{- $reserved := `^(duramen/|helm\.sh/hook|argocd\.argoproj\.io/hook|app\.kubernetes\.io/(name|instance|component)$)` }}
{{- range $section := concat (list .Values .Values.rollout) (include "duramen.workloads" . | fromYamlArray) }}
  {{- range $field := list "commonLabels" "commonAnnotations" "podLabels" "podAnnotations" }}
    {{- range $key, $_ := index $section $field }}
      {{- if regexMatch $reserved $key }}{{ fail (printf "%s: %s is set by the chart" $field $key) }}{{ end }}
    {{- end }}
  {{- end }}
{{- end }}

{{- $names := dict }}
{{- range include "duramen.workloads" . | fromYamlArray }}
  {{- if hasKey $names .name }}
    {{- fail (printf "zones: the name %q is used twice" .zone.name) }}
  {{- end }}
  {{- $names = set $names .name true }}
  {{- if gt (len .name) 52 }}
    {{- fail (printf "the name %q has more than 52 characters: shorten the release name or the zone name" .name) }}
  {{- end }}
{{- end }}

{{- /* The chart sets these settings with flags, which would silently override the values. */}}
{{- range list "target" "data_dir" }}
  {{- if hasKey $config . }}{{ fail (printf "settings.%s is set by the chart" .) }}{{ end }}
{{- end }}
{{- if hasKey (get $config "auth" | default dict) "external" }}
  {{- fail "settings.auth.external is set by the chart: use auth.exposeWithoutTokens" }}
{{- end }}
{{- $fixed := dict "auth" (list "credentials_file") "limits" (list "overrides_file") }}
{{- $fixed = set $fixed "server" (list "http_listen_address" "grpc_listen_address") }}
{{- $fixed = set $fixed "ring" (list "instance_id" "instance_addr" "instance_zone") }}
{{- $fixed = set $fixed "memberlist" (list "join" "bind_address" "advertise_address" "cluster_label" "encryption_keys") }}
{{- if .Values.alertmanagerSecret }}{{ $fixed = set $fixed "ruler" (list "alertmanager_config_file") }}{{ end }}
{{- range $section, $keys := $fixed }}
  {{- range $keys }}
    {{- if hasKey (get $config $section | default dict) . }}
      {{- fail (printf "settings.%s.%s is set by the chart" $section .) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- /* Settings and overrides are stored in annotations and a ConfigMap, which more users can read than a Secret. */}}
{{- $text := `"(secret.access.key|session.token|account.key|otlp.headers|encryption.keys)":\[?("[^"]|[-0-9])` }}
{{- $urls := `"alertmanager.urls":(\[("[^"]*",)*)?"[^"]*[@?]` }}
{{- $useEnv := "pass it as an environment variable, with bucket.existingSecret or a secretKeyRef in extraEnv" }}
{{- range $advice, $values := dict $useEnv $config "use overridesSecret" (list .Values.overrides .Values.defaults) }}
  {{- $withoutLabels := regexReplaceAll `"external_labels":\{[^}]*\}` (toJson $values) "" }}
  {{- with regexFind (print $text "|" $urls) $withoutLabels }}
    {{- fail (printf "%s contains a secret, and must not be in the values: %s" (index (splitList `"` .) 1) $advice) }}
  {{- end }}
{{- end }}
{{- if and .Values.defaults .Values.overridesSecret }}
  {{- fail "set only one of defaults and overridesSecret" }}
{{- end }}
{{- if and .Values.overrides .Values.overridesSecret }}
  {{- fail "set only one of overrides and overridesSecret" }}
{{- end }}

{{- with .Values.auth }}
  {{- if and .existingSecret (or .credentials .issuers) }}
    {{- fail "auth.existingSecret has the whole credentials file: remove it, or auth.credentials and auth.issuers" }}
  {{- end }}
  {{- if and (or .issuers .serviceAccountIssuer .filesSecret) (not (include "duramen.ownCredentials" $)) }}
    {{- fail "auth.credentials is empty, so auth.issuers, auth.serviceAccountIssuer and auth.filesSecret are unused" }}
  {{- end }}
  {{- if include "duramen.generatedSecret" $ }}
    {{- if kindIs "slice" .credentials }}
      {{- $advice := "keep one credential, or set auth.exposeWithoutTokens" }}
      {{- fail (print "auth.credentials is empty: " $advice) }}
    {{- end }}
  {{- end }}
  {{- if regexMatch `dmn_[a-z2-7]{52}|"client_secret":` (toJson .) }}
    {{- fail "auth contains a secret, and must not be in the values: use token_sha256 and client_secret_file" }}
  {{- end }}
  {{- if and .credentials $.Values.podMonitor.enabled (not .filesSecret) }}
    {{- fail "podMonitor needs a token: set auth.filesSecret to a Secret with the entry monitor-token" }}
  {{- end }}
{{- end }}

{{- if eq (include "duramen.serviceAccount" .) (include "duramen.hookServiceAccount" .) }}
  {{- fail "serviceAccount.name must differ from the service account of the hooks, which may delete volumes" }}
{{- end }}
{{- if not (or (include "duramen.creates" .Values.rbac) .Values.rollout.existingServiceAccount) }}
  {{- fail "rbac.create is false, so the hooks need rollout.existingServiceAccount" }}
{{- end }}

{{- /* Some charts apply securityContext to the pod. Kubernetes would reject or drop these fields of a container. */}}
{{- range $section, $fields := pick .Values "securityContext" "containerSecurityContext" }}
  {{- range $key, $_ := pick $fields "fsGroup" "fsGroupChangePolicy" "supplementalGroups" "sysctls" }}
    {{- fail (printf "%s applies to containers: move %s to podSecurityContext" $section $key) }}
  {{- end }}
{{- end }}

{{- include "duramen.checkDistinct" . }}
