{{- if (.Values.backup | default dict).enabled }}
{{- $backup := .Values.backup }}
{{- $name := include "duramen.name" . }}
{{- if gt (len $name) 45 }}
  {{- fail (printf "the name \"%s-backup\" has more than 52 characters: shorten the release name" $name) }}
{{- end }}
{{- $config := include "duramen.config" . | fromYaml }}
{{- /* The bucket of a single node can be on its volume, which only pods on the same node can mount. */}}
{{- $local := and (eq .Values.shape "single") (eq (dig "bucket" "backend" "filesystem" $config) "filesystem") }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "duramen.metadata" (list . "backup") | nindent 2 }}
spec:
  schedule: {{ $backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    metadata:
      {{- include "duramen.labelsAndAnnotations" (list .) | nindent 6 }}
    spec:
      activeDeadlineSeconds: {{ $backup.activeDeadlineSeconds | int64 }}
      backoffLimit: 2
      podFailurePolicy:
        rules:
          - {action: FailJob, onExitCodes: {operator: In, values: [2, 3]}}
      template:
        metadata:
          {{- $labels := merge (dict "app.kubernetes.io/component" "backup") (.Values.podLabels | default dict) }}
          {{- $files := dict "duramen/config" (set (pick $config "bucket") "data_dir" "/data" | toYaml) }}
          {{- include "duramen.jobPodMetadata" (list . (dict "labels" $labels "annotations" $files)) | nindent 10 }}
        spec:
          restartPolicy: Never
          {{- include "duramen.podAccount" . | nindent 10 }}
          {{- $placement := ternary (merge (dict "besideServer" true) .Values.server) dict $local }}
          {{- include "duramen.podSpec" (list . $placement) | nindent 10 }}
          containers:
            - name: backup
              {{- include "duramen.container" . | nindent 14 }}
              command: [/bin/duramenctl, bucket, copy]
              args:
                - -from-config=/etc/duramen/config/duramen.yaml
                - {{ print "-to=" (required "backup.destination is required" $backup.destination) | quote }}
                - -verify={{ $backup.verify }}
                - -record
              {{- include "duramen.env" . | nindent 14 }}
              resources:
                {{- toYaml $backup.resources | nindent 16 }}
              volumeMounts:
                - {name: config, mountPath: /etc/duramen/config, readOnly: true}
                {{- if $local }}
                - {name: data, mountPath: /data}
                {{- end }}
                {{- with concat (.Values.extraVolumeMounts | default list) $backup.extraVolumeMounts }}
                {{- toYaml . | nindent 16 }}
                {{- end }}
          volumes:
            {{- include "duramen.volumes" . | nindent 12 }}
            {{- if $local }}
            - {name: data, persistentVolumeClaim: {claimName: data-{{ $name }}-0}}
            {{- end }}
            {{- with $backup.extraVolumes }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
{{- end }}
