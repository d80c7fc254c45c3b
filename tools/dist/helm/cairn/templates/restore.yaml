# SPDX-License-Identifier: Apache-2.0
{{- /* A job fills the volume of the first member before any member starts. The others then join that one.
       An init container would restore again after a lost volume, and so found a second cluster. */}}
{{- if include "cairn.isRestoreDue" . }}
{{- $name := include "cairn.name" . }}
{{- /* Claims beyond `replicas` count too: after a step up, their members would form the old cluster again. */}}
{{- $oldClaims := list }}
{{- $claims := lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" }}
{{- range $claims.items }}
{{- if regexMatch (printf "^data-%s-[0-9]+$" (regexQuoteMeta $name)) .metadata.name }}
{{- $oldClaims = append $oldClaims .metadata.name }}
{{- end }}
{{- end }}
{{- if $oldClaims }}
{{- $advice := "To start the cluster that they hold, remove restore.from. Otherwise choose another name for the release, or delete all of them if you do not need their data" }}
{{- if lookup "batch/v1" "Job" .Release.Namespace (printf "%s-restore" $name) }}
{{- $advice = printf "%s. The job %s-restore of an earlier attempt holds its claim: read its log, and delete it first" $advice $name }}
{{- end }}
{{- fail (printf "a restore needs new volumes, and these claims exist: %s. %s" (join ", " $oldClaims) $advice) }}
{{- end }}
{{- /* A lookup of a list is empty only in `helm template`, whose output has no hooks: Argo CD would run them at every
       sync, and delete the claim if one fails. The claim and the job share a sync wave there, because a claim may be
       bound only once its pod exists. */}}
{{- $usesHooks := not (empty $claims) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-0
  annotations:
    {{- if $usesHooks }}
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
    # By default Helm would first delete a claim of this name.
    helm.sh/hook-delete-policy: hook-failed
    {{- else }}
    argocd.argoproj.io/sync-wave: "-1"
    # The claim outlives restore.from and the application, as those of the other members do.
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    argocd.argoproj.io/compare-options: IgnoreExtraneous
    helm.sh/resource-policy: keep
    {{- end }}
spec:
  {{- include "cairn.claim" . | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
  annotations:
    {{- if $usesHooks }}
    helm.sh/hook: pre-install,pre-upgrade
    {{- else }}
    argocd.argoproj.io/sync-wave: "-1"
    {{- end }}
spec:
  backoffLimit: 2
  template:
    metadata:
      {{- include "cairn.podMetadata" (list . "cairn-restore") | nindent 6 }}
    spec:
      {{- include "cairn.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: restore
          {{- include "cairn.container" . | nindent 10 }}
          {{- include "cairn.s3EnvFrom" . | nindent 10 }}
          {{- if or .Values.s3.caSecret .Values.restore.extraEnv }}
          env:
            {{- include "cairn.s3Env" . | nindent 12 }}
            {{- include "cairn.items" .Values.restore.extraEnv | nindent 12 }}
          {{- end }}
          command:
            - cairnctl
            - restore
            - {{ quote .Values.restore.from }}
            - --data-dir=/var/lib/cairn/data
            - --name={{ $name }}-0
            - --initial-advertise-peer-urls=https://{{ $name }}-0.{{ include "cairn.domain" . }}:2380
            {{- with .Values.restore.identitySecret }}
            - --identity-file=/etc/cairn/identity/key.txt
            {{- end }}
            {{- range .Values.restore.extraArgs }}
            - {{ include "cairn.text" . | quote }}
            {{- end }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/cairn }
            - { name: tmp, mountPath: /tmp }
            {{- include "cairn.s3Mount" . | nindent 12 }}
            {{- with .Values.restore.identitySecret }}
            - { name: identity, mountPath: /etc/cairn/identity, readOnly: true }
            {{- end }}
            {{- include "cairn.items" .Values.restore.extraVolumeMounts | nindent 12 }}
      volumes:
        - { name: data, persistentVolumeClaim: { claimName: data-{{ $name }}-0 } }
        - { name: tmp, emptyDir: {} }
        {{- include "cairn.s3Volume" . | nindent 8 }}
        {{- with .Values.restore.identitySecret }}
        - { name: identity, secret: { secretName: {{ quote . }}, defaultMode: 0440 } }
        {{- end }}
        {{- include "cairn.items" .Values.restore.extraVolumes | nindent 8 }}
{{- end }}
