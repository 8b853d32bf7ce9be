{{- range $name, $role := dict "write" "distributor" "read" "querier" "ruler" "ruler" "compactor" "compactor" }}
{{- $shared := omit ($.Values.service | default dict) "write" "read" "ruler" "compactor" }}
{{- $own := get ($.Values.service | default dict) $name | default dict }}
{{- $service := include "duramen.overlay" (list $shared $own) | fromYaml }}
{{- $type := $service.type | default "ClusterIP" }}
{{- /* Kubernetes rejects the shared fields that do not apply to the type of this Service. */}}
{{- $spec := omit $service "labels" "annotations" "port" "nodePort" "preferSameZone" }}
{{- if ne $type "LoadBalancer" }}{{ $spec = omit $spec "loadBalancerClass" "loadBalancerSourceRanges" }}{{ end }}
{{- if eq $type "ClusterIP" }}{{ $spec = omit $spec "externalTrafficPolicy" }}{{ end }}
{{- /* Kubernetes enables trafficDistribution in 1.31. The annotation would override that field. */}}
{{- $routing := dict }}
{{- $mode := "service.kubernetes.io/topology-mode" }}
{{- $annotations := include "duramen.overlay" (list $.Values.commonAnnotations $shared.annotations $own.annotations) }}
{{- $explicit := or $spec.trafficDistribution (hasKey (fromYaml $annotations) $mode) }}
{{- $wanted := ne (toString $service.preferSameZone) "false" }}
{{- if and $wanted (has $name (list "write" "read")) (ne $.Values.shape "single") (not $explicit) }}
  {{- if semverCompare ">=1.31.0-0" $.Capabilities.KubeVersion.Version }}
    {{- $spec = set $spec "trafficDistribution" "PreferClose" }}
  {{- else }}
    {{- $routing = dict "annotations" (dict $mode "Auto") }}
  {{- end }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "duramen.metadata" (list $ $name $routing $shared $own) | nindent 2 }}
spec:
  {{- set $spec "type" $type | toYaml | nindent 2 }}
  selector:
    {{- include "duramen.serverLabels" $ | nindent 4 }}
    app.kubernetes.io/component: {{ include "duramen.componentOf" (list $ $role) }}
  ports:
    - name: http
      port: {{ include "duramen.port" $ }}
      targetPort: http
      {{- with and (ne $type "ClusterIP") $service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
    {{- if eq $name "write" }}
    # The HTTP port also serves gRPC. Proxies need a separate port to choose the protocol.
    - {name: grpc-otlp, port: 4317, targetPort: http, appProtocol: kubernetes.io/h2c}
    {{- end }}
{{- end }}
---
# Members find each other through this Service. It includes pods that are not ready, because a pod must
# join the ring before it becomes ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "duramen.metadata" (list . "members") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "duramen.serverLabels" . | nindent 4 }}
  ports:
    - {name: http, port: 9009}
    {{- if ne .Values.shape "single" }}
    - {name: tcp-grpc, port: 9095}
    - {name: tcp-gossip, port: 7946}
    {{- end }}
