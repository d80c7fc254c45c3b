# SPDX-License-Identifier: Apache-2.0
{{- $live := lookup "apps/v1" "Deployment" .Release.Namespace (printf "%s-backup" (include "cairn.name" .)) }}
{{- if and .Release.IsUpgrade $live (not .Values.backup.target) }}
{{- fail "backup.target is empty, so this upgrade would delete the running backup, and later writes could not be restored. Add --reuse-values to keep all values, or --set backup.target=none to end the backup" }}
{{- end }}
{{- if include "cairn.hasBackup" . }}
{{- $labels := include "cairn.labels" (list . "cairn-backup") }}
{{- if and .Values.backup.recipients .Values.backup.unencrypted }}
{{- fail "backup.recipients and backup.unencrypted exclude each other" }}
{{- end }}
{{- /* This upgrade could replace a backup that works by one that does not start. */}}
{{- if and (include "cairn.lacksEncryptionChoice" .) (lookup "apps/v1" "StatefulSet" .Release.Namespace (include "cairn.name" .)) }}
{{- fail (printf "a backup to a new S3 target needs a choice of encryption. %s" (include "cairn.encryptionAdvice" .)) }}
{{- end }}
{{- $clientFlags := list "--endpoints" "--cacert" "--cert" "--key" }}
{{- include "cairn.refuseShadowedVariables" (list "ETCDCTL" .Values.backup.extraEnv $clientFlags) }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "cairn.name" . }}-backup
spec:
  # Two copies do no harm, so a rolling update leaves no gap.
  replicas: 1
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      {{- include "cairn.podMetadata" (list . "cairn-backup") | nindent 6 }}
    spec:
      {{- include "cairn.pod" . | nindent 6 }}
      containers:
        - name: backup
          {{- include "cairn.container" . | nindent 10 }}
          {{- include "cairn.s3EnvFrom" . | nindent 10 }}
          env:
            {{- include "cairn.s3Env" . | nindent 12 }}
            - { name: CAIRNCTL_CONTEXTS, value: /etc/cairn/members/contexts.json }
            {{- include "cairn.items" .Values.backup.extraEnv | nindent 12 }}
          command:
            - cairnctl
            - backup
            - {{ quote .Values.backup.target }}
            - --continuous
            - --listen-metrics=0.0.0.0:2381
            - --endpoints={{ include "cairn.name" . }}.{{ .Release.Namespace }}.svc:2379
            - --cacert=/etc/cairn/root/ca.crt
            - --cert=/etc/cairn/root/tls.crt
            - --key=/etc/cairn/root/tls.key
            {{- range .Values.backup.recipients }}
            - {{ printf "--recipient=%s" . | quote }}
            {{- end }}
            {{- if .Values.backup.unencrypted }}
            - --unencrypted
            {{- end }}
            {{- range (include "cairn.backupArgs" . | fromJson).args }}
            - {{ quote . }}
            {{- end }}
          ports:
            - { name: metrics, containerPort: 2381 }
          resources:
            # --buffer takes up to 256 MiB while the target is away.
            requests: { cpu: 50m, memory: 384Mi }
          volumeMounts:
            - { name: root, mountPath: /etc/cairn/root, readOnly: true }
            {{- include "cairn.s3Mount" . | nindent 12 }}
            - { name: members, mountPath: /etc/cairn/members, readOnly: true }
            # `cairnctl backup verify` restores into this directory.
            - { name: tmp, mountPath: /tmp }
            {{- include "cairn.items" .Values.backup.extraVolumeMounts | nindent 12 }}
      volumes:
        - { name: root, secret: { secretName: {{ include "cairn.name" . }}-root, defaultMode: 0440 } }
        {{- include "cairn.s3Volume" . | nindent 8 }}
        - { name: members, configMap: { name: {{ include "cairn.name" . }}-members } }
        - { name: tmp, emptyDir: {} }
        {{- include "cairn.items" .Values.backup.extraVolumes | nindent 8 }}
{{- end }}
