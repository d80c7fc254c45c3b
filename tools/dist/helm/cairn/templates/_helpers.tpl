{{/* SPDX-License-Identifier: Apache-2.0 */}}

{{/* The name of the Service and the StatefulSet, and the start of all other names. */}}
{{- define "cairn.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{- define "cairn.domain" -}}
{{ include "cairn.name" . }}-peers.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "cairn.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The labels of one kind of pod. The arguments are the root and the name of that kind. */}}
{{- define "cairn.labels" -}}
{{ dict "app.kubernetes.io/name" (last .) "app.kubernetes.io/instance" (include "cairn.name" (first .)) | toJson }}
{{- end }}

{{/* The metadata of one kind of pod, with the same arguments. The chart's labels win, because selectors use them. */}}
{{- define "cairn.podMetadata" -}}
{{- $values := (first .).Values -}}
labels: {{ merge (include "cairn.labels" . | fromJson) ($values.podLabels | default dict) | toJson }}
{{- with $values.podAnnotations }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* What all pods share. Only the members and the issuer of certificates call the API server. */}}
{{- define "cairn.pod" -}}
automountServiceAccountToken: false
{{ include "cairn.podWithToken" . }}
{{- end }}

{{- define "cairn.podWithToken" -}}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.podSecurityContext }}
securityContext: {{ toJson . }}
{{- else }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- end }}
{{- end }}

{{- define "cairn.container" -}}
image: {{ include "cairn.image" . | quote }}
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{- with .Values.containerSecurityContext }}
securityContext: {{ toJson . }}
{{- else }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}
{{- end }}

{{/* The pod of a hook that runs cairnctl as root. The arguments are the root, the kind of pod and the command. */}}
{{- define "cairn.hookPod" -}}
{{- $root := first . }}
{{- $name := include "cairn.name" $root -}}
metadata:
  {{- include "cairn.podMetadata" (list $root (index . 1)) | nindent 2 }}
spec:
  {{- include "cairn.pod" $root | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: cairnctl
      {{- include "cairn.container" $root | nindent 6 }}
      command: {{ toJson (last .) }}
      env:
        - { name: CAIRNCTL_CONTEXTS, value: /etc/cairn/members/contexts.json }
      volumeMounts:
        - { name: members, mountPath: /etc/cairn/members, readOnly: true }
        - { name: root, mountPath: /etc/cairn/root, readOnly: true }
  volumes:
    - { name: members, configMap: { name: {{ $name }}-members } }
    - { name: root, secret: { secretName: {{ $name }}-root, defaultMode: 0440 } }
{{- end }}

{{/* Prints "true" if the release has a continuous backup. */}}
{{- define "cairn.hasBackup" -}}
{{- if and .Values.backup.target (ne .Values.backup.target "none") }}true{{ end }}
{{- end }}

{{/* Prints "true" if the chart creates Roles. */}}
{{- define "cairn.createsRoles" -}}
{{- if ne (toString (.Values.rbac).create) "false" }}true{{ end }}
{{- end }}

{{/* Prints who issues the TLS secrets: cert-manager, chart or user. A running release keeps the chart's issuer when
     cert-manager is installed later. */}}
{{- define "cairn.issuer" -}}
{{- $certManager := .Values.certManager | default dict }}
{{- if not (kindIs "invalid" $certManager.enabled) }}{{ empty $certManager.enabled | ternary "user" "cert-manager" }}
{{- else if $certManager.issuerRef }}cert-manager
{{- else if not (.Capabilities.APIVersions.Has "cert-manager.io/v1") }}chart
{{- else if lookup "apps/v1" "Deployment" .Release.Namespace (printf "%s-certificates" (include "cairn.name" .)) }}chart
{{- else }}cert-manager
{{- end }}
{{- end }}

{{/* Prints further items of a list. */}}
{{- define "cairn.items" -}}
{{- range . }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* Prints a probe. The arguments are its path, its period, its failure threshold, and the fields that replace those. */}}
{{- define "cairn.probe" -}}
{{- $probe := dict "periodSeconds" (index . 1) "timeoutSeconds" 15 "failureThreshold" (index . 2) }}
{{- $_ := set $probe "httpGet" (dict "path" (first .) "port" "metrics") }}
{{- mergeOverwrite $probe (last . | default dict) | toJson }}
{{- end }}

{{- define "cairn.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.storage.className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: { storage: {{ quote .Values.storage.size }} }
{{- end }}

{{- define "cairn.s3EnvFrom" -}}
{{- with .Values.s3.secret }}
envFrom:
  - secretRef: { name: {{ quote . }} }
{{- end }}
{{- end }}

{{- define "cairn.s3Env" -}}
{{- if .Values.s3.caSecret }}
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

{{/* Prints the path of each value that the schema lacks, with a space before it. The arguments are the values, their
     schema and their path. Helm hides values.schema.json from templates, so files/schema.json links to it. */}}
{{- define "cairn.unknownKeys" -}}
{{- $properties := (index . 1).properties }}
{{- $path := last . }}
{{- range $key, $value := first . }}
{{- $schema := get $properties $key }}
{{- if not $schema }}
{{- printf " %s%s" $path $key }}
{{- else if and $schema.properties (kindIs "map" $value) }}
{{- include "cairn.unknownKeys" (list $value $schema (printf "%s%s." $path $key)) }}
{{- end }}
{{- end }}
{{- end }}
