{{- with .Values.httpRoute }}
{{- if .enabled }}
{{- if not .parentRefs }}{{ fail "httpRoute.parentRefs is required" }}{{ end }}
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  {{- include "duramen.metadata" (list $ "" .) | nindent 2 }}
spec:
  parentRefs:
    {{- toYaml .parentRefs | nindent 4 }}
  {{- with .hostnames }}
  hostnames: {{ toJson . }}
  {{- end }}
  rules:
    - backendRefs: [{name: {{ include "duramen.name" $ }}-write, port: 4317}]
      matches:
        - path: {type: PathPrefix, value: /opentelemetry.proto.collector.metrics.v1.MetricsService}
    {{- range $service, $paths := set (include "duramen.paths" $ | fromYaml) "read" (list "/") }}
    {{- /* Older versions of the Gateway API allow only 8 matches in a rule. */}}
    {{- range chunk 8 $paths }}
    - backendRefs: [{name: {{ include "duramen.name" $ }}-{{ $service }}, port: {{ include "duramen.port" $ }}}]
      matches:
        {{- range . }}
        - path: {type: PathPrefix, value: {{ . }}}
        {{- end }}
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}
