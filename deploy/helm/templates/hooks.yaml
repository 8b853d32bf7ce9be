{{- $workloads := include "duramen.workloads" . | fromYamlArray }}
{{- $access := list . "rollout" 0 "pre" "post" }}
{{- if dig "checkConfig" true .Values.rollout }}
# Step 1 validates the configuration with the new image, before anything changes.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "duramen.hookMetadata" (list . "check" 1 "pre") | nindent 2 }}
spec:
  # Fails the hook if the pod cannot start, for example because the image or a Secret is missing.
  activeDeadlineSeconds: 240
  {{- include "duramen.hookJob" . | nindent 2 }}
  template:
    metadata:
      {{- $files := dict "duramen/config" (include "duramen.config" . | printf "%s\n") }}
      {{- $files = set $files "duramen/overrides" (include "duramen.overrides" . | printf "%s\n") }}
      {{- if .Values.auth.credentials }}
        {{- $files = set $files "duramen/credentials" (include "duramen.credentials" . | printf "%s\n") }}
      {{- else if include "duramen.generatedSecret" . }}
        {{- /* The next step creates the real file. */}}
        {{- $files = set $files "duramen/credentials" "credentials: []\n" }}
      {{- end }}
      {{- if .Values.auth.serviceAccountIssuer }}
        {{- $files = merge $files (include "duramen.kubernetesClient" . | fromYaml) }}
      {{- end }}
      {{- include "duramen.jobPodMetadata" (list . (dict "annotations" $files)) | nindent 6 }}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ include "duramen.hookServiceAccount" . | quote }}
      automountServiceAccountToken: false
      {{- include "duramen.podSpec" (list . dict) | nindent 6 }}
      containers:
        {{- $checked := dict }}
        {{- range $w := $workloads }}
        {{- if not (hasKey $checked $w.component) }}
        {{- $checked = set $checked $w.component true }}
        - name: {{ $w.component }}
          {{- include "duramen.hookContainer" $ | nindent 10 }}
          args:
            - -config.check
            {{- include "duramen.args" (list $ $w) | nindent 12 }}
          {{- include "duramen.env" $ | nindent 10 }}
            {{- if include "duramen.keySecrets" $ }}
            # The next step creates and checks the real key.
            - {name: DURAMEN_MEMBERLIST_ENCRYPTION_KEYS, value: {{ b64enc "only a stand-in." }}}
            {{- end }}
          volumeMounts:
            {{- include "duramen.volumeMounts" $ | nindent 12 }}
            {{- if include "duramen.alertmanagerSecret" (list $ $w) }}
            - {name: alertmanager, mountPath: /etc/duramen/alertmanager, readOnly: true}
            {{- end }}
        {{- end }}
        {{- end }}
      volumes:
        - {name: data, emptyDir: {}}
        {{- if not .Values.overridesSecret }}
        - name: overrides
          downwardAPI:
            items:
              - {path: overrides.yaml, fieldRef: {fieldPath: "metadata.annotations['duramen/overrides']"}}
        {{- end }}
        {{- if hasKey $files "duramen/credentials" }}
        - name: auth
          downwardAPI:
            items:
              - {path: credentials.yaml, fieldRef: {fieldPath: "metadata.annotations['duramen/credentials']"}}
        {{- end }}
        {{- with .Values.alertmanagerSecret }}
        - {name: alertmanager, secret: {secretName: {{ . | quote }}}}
        {{- end }}
        {{- include "duramen.volumes" . | nindent 8 }}
{{- end }}
---
# Step 2 creates or checks the cluster key and the tokens, removes ingesters and grows volumes.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "duramen.hookMetadata" (list . "prepare" 2 "pre") | nindent 2 }}
spec:
  {{- $args := list "prepare" (print "-expect-name=" (include "duramen.appName" .)) }}
  {{- $args = append $args (print "-expect-storage-class=" (include "duramen.storageClass" . | trimPrefix "-")) }}
  {{- with .Values.rollout.otherAliases }}{{ $args = append $args (print "-other-charts=" (join "," .)) }}{{ end }}
  {{- with include "duramen.generatedSecret" . }}
    {{- $args = append $args (print "-tokens-secret=" .) }}
    {{- $args = append $args (print "-default-tenant=" (include "duramen.defaultTenant" $)) }}
  {{- end }}
  {{- range $workloads }}
    {{- if .storage }}{{ $args = append $args (printf "%s=%d,%s" .name (int .replicas) .storage) }}{{ end }}
  {{- end }}
  {{- include "duramen.rolloutJob" (list . $args) | nindent 2 }}
{{- if ne .Values.shape "single" }}
---
# In step 3, Helm applies the manifests. Step 4 replaces the outdated pods.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "duramen.hookMetadata" (list . "restart" 1 "post") | nindent 2 }}
spec:
  {{- include "duramen.rolloutJob" (list . (list "restart")) | nindent 2 }}
{{- end }}
{{- if not .Values.rollout.existingServiceAccount }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "duramen.hookMetadata" $access | nindent 2 }}
{{- end }}
{{- if include "duramen.creates" .Values.rbac }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "duramen.hookMetadata" $access | nindent 2 }}
rules:
  {{- $sets := list }}
  {{- range $workloads }}{{ if .storage }}{{ $sets = append $sets .name }}{{ end }}{{ end }}
  - {apiGroups: [apps], resources: [statefulsets], verbs: [list]}
  - apiGroups: [apps]
    resources: [statefulsets, statefulsets/scale]
    resourceNames: {{ toJson $sets }}
    verbs: [get, patch, delete]
  - {apiGroups: [""], resources: [pods], verbs: [list, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [list, patch, delete]}
  {{- with include "duramen.generatedSecret" . | append (include "duramen.keySecrets" . | splitList ",") | compact }}
  - {apiGroups: [""], resources: [secrets], verbs: [get], resourceNames: {{ toJson . }}}
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "duramen.hookMetadata" $access | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ include "duramen.name" . }}-rollout}
subjects:
  - kind: ServiceAccount
    name: {{ include "duramen.hookServiceAccount" . | quote }}
    namespace: {{ include "duramen.namespace" . | quote }}
{{- end }}
