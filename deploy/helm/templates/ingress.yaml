{{- with .Values.ingress }}
{{- if .enabled }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "duramen.metadata" (list $ "" .) | nindent 2 }}
spec:
  {{- with .className }}
  ingressClassName: {{ . | quote }}
  {{- end }}
  {{- if .tlsSecret }}
  tls: [{hosts: [{{ .host | quote }}], secretName: {{ .tlsSecret | quote }}}]
  {{- end }}
  rules:
    - host: {{ required "ingress.host is required" .host | quote }}
      http:
        paths:
          {{- range $service, $paths := set (include "duramen.paths" $ | fromYaml) "read" (list "/") }}
          {{- range $paths }}
          - path: {{ . }}
            {{- /* ingress-nginx rejects the character @ in a path of the type Prefix. */}}
            pathType: {{ contains "@" . | ternary "ImplementationSpecific" "Prefix" }}
            backend: {service: {name: {{ include "duramen.name" $ }}-{{ $service }}, port: {name: http}}}
          {{- end }}
          {{- end }}
{{- end }}
{{- end }}
