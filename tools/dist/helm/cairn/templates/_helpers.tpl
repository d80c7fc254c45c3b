{{/* SPDX-License-Identifier: Apache-2.0 */}}

{{- define "cairn.domain" -}}
{{ .Release.Name }}-peers.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "cairn.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The labels of one kind of pod. The arguments are the root and the name of that kind. */}}
{{- define "cairn.labels" -}}
{{ dict "app.kubernetes.io/name" (last .) "app.kubernetes.io/instance" (first .).Release.Name | toJson }}
{{- end }}

{{- define "cairn.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- end }}

{{- define "cairn.container" -}}
image: {{ include "cairn.image" . | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "cairn.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.storage.className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: { storage: {{ quote .Values.storage.size }} }
{{- end }}

{{- define "cairn.s3Env" -}}
{{- with .Values.s3.secret }}
envFrom:
  - secretRef: { name: {{ quote . }} }
{{- end }}
{{- if .Values.s3.caSecret }}
env:
  - { name: SSL_CERT_FILE, value: /etc/cairn/s3/ca.crt }
{{- end }}
{{- end }}

{{- define "cairn.s3Mount" -}}
{{- if .Values.s3.caSecret }}
- { name: s3, mountPath: /etc/cairn/s3, readOnly: true }
{{- end }}
{{- end }}

{{- define "cairn.s3Volume" -}}
{{- with .Values.s3.caSecret }}
- { name: s3, secret: { secretName: {{ quote . }} } }
{{- end }}
{{- end }}
