# "helm test" writes 600 samples to the tenant helm-test, and reads them back.
apiVersion: v1
kind: Pod
metadata:
  {{- $hook := dict "annotations" (dict "helm.sh/hook" "test") }}
  {{- include "duramen.metadata" (list . "test" (include "duramen.jobPodExtras" . | fromYaml) $hook) | nindent 2 }}
spec:
  restartPolicy: Never
  {{- include "duramen.podAccount" . | nindent 2 }}
  {{- include "duramen.podSpec" (list . dict) | nindent 2 }}
  {{- range $field, $service := dict "initContainers" "write" "containers" "read" }}
  {{ $field }}:
    - name: {{ $service }}
      {{- include "duramen.hookContainer" $ | nindent 6 }}
      {{- if eq $service "write" }}
      # The retries cover a pod that is still starting.
      command: [/bin/duramenctl, load, -tenant=helm-test, -series=100, -from=-1m, -interval=10s, -attempts=50]
      {{- else }}
      command: [/bin/duramenctl, verify]
      {{- end }}
      args:
        - -url=http://{{ include "duramen.name" $ }}-{{ $service }}:{{ include "duramen.port" $ }}
        - -ledger=/data/ledger
        {{- if include "duramen.tokenSecret" $ }}
        - -token-file=/etc/duramen/auth/test-token
        {{- end }}
      volumeMounts:
        - {name: data, mountPath: /data}
        {{- if include "duramen.tokenSecret" $ }}
        - {name: auth, mountPath: /etc/duramen/auth, readOnly: true}
        {{- end }}
  {{- end }}
  volumes:
    - {name: data, emptyDir: {}}
    {{- with include "duramen.tokenSecret" . }}
    - name: auth
      secret:
        secretName: {{ . | quote }}
        items: [{key: test-token, path: test-token}]
    {{- end }}
