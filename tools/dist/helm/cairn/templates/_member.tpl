{{/* SPDX-License-Identifier: Apache-2.0 */}}

{{/* The pod of a member. It must not depend on `replicas`, so that scaling restarts no pod. */}}
{{- define "cairn.memberPod" -}}
{{- $name := include "cairn.name" . }}
{{- $domain := include "cairn.domain" . }}
{{- $labels := include "cairn.labels" (list . "cairn") -}}
metadata:
  {{- include "cairn.podMetadata" (list . "cairn") | nindent 2 }}
spec:
  {{- include "cairn.podWithToken" . | nindent 2 }}
  automountServiceAccountToken: true
  serviceAccountName: {{ .Values.serviceAccountName | default "default" | quote }}
  # A surplus member waits up to an hour for a safe moment to leave its cluster. Any other waits a few minutes at most.
  terminationGracePeriodSeconds: 3660
  # As process 1, a member that has only just started would lose its SIGTERM, and run for all of that time.
  shareProcessNamespace: true
  {{- with .Values.affinity }}
  affinity: {{ toJson . }}
  {{- end }}
  topologySpreadConstraints:
    {{- $byHost := dict "topologyKey" "kubernetes.io/hostname" "nodeTaintsPolicy" "Honor" }}
    {{- $defaults := dict "maxSkew" 1 "whenUnsatisfiable" "DoNotSchedule" }}
    {{- range .Values.topologySpreadConstraints | default (list $byHost) }}
    {{- $selector := .labelSelector | default (dict "matchLabels" (fromJson $labels)) }}
    - {{ merge (dict "labelSelector" $selector) . $defaults | toJson }}
    {{- end }}
  containers:
    - name: cairn
      {{- include "cairn.container" . | nindent 6 }}
      env:
        - name: POD
          valueFrom: { fieldRef: { fieldPath: metadata.name } }
        - { name: CAIRNCTL_CONTEXTS, value: /etc/cairn/members/contexts.json }
        - { name: ETCD_MEMBERS_STATEFULSET, value: {{ $name | quote }} }
        {{- include "cairn.items" .Values.extraEnv | nindent 8 }}
      command:
        - cairn
        - --name=$(POD)
        - --data-dir=/var/lib/cairn/data
        - --members-file=/etc/cairn/members/members
        - --listen-client-urls=https://0.0.0.0:2379
        - --listen-peer-urls=https://0.0.0.0:2380
        - --listen-metrics-urls=http://0.0.0.0:2381
        - --advertise-client-urls=https://$(POD).{{ $domain }}:2379
        - --initial-advertise-peer-urls=https://$(POD).{{ $domain }}:2380
        - --client-cert-auth
        - --trusted-ca-file=/etc/cairn/server/ca.crt
        - --cert-file=/etc/cairn/server/tls.crt
        - --key-file=/etc/cairn/server/tls.key
        - --peer-client-cert-auth
        - --peer-trusted-ca-file=/etc/cairn/peer/ca.crt
        - --peer-cert-file=/etc/cairn/peer/tls.crt
        - --peer-key-file=/etc/cairn/peer/tls.key
        {{- include "cairn.allowedCertificates" . | nindent 8 }}
        # DNS learns the new address of a pod late, so the name in the certificate identifies a member.
        - --peer-skip-client-san-verification
        # A learner that hangs must not keep another member from replacing itself.
        - --max-learners=3
        {{- if include "cairn.comesFromRestore" . }}
        # If the restore has not filled the first volume, the members wait instead of starting an empty cluster.
        - --initial-cluster-state=existing
        {{- end }}
        {{- if (.Values.auth).enabled }}
        - --enable-auth
        {{- else if and (kindIs "bool" (.Values.auth).enabled) (not (include "cairn.isInExtraEnv" (list . "enable-auth"))) }}
        # Without this flag, the member that bootstraps a cluster enables authentication.
        - --enable-auth=false
        {{- end }}
        {{- if .Values.console }}
        - --enable-console
        {{- end }}
        {{- range (include "cairn.memberArgs" . | fromJson).args }}
        - {{ quote . }}
        {{- end }}
      ports:
        - { name: client, containerPort: 2379 }
        - { name: peer, containerPort: 2380 }
        - { name: metrics, containerPort: 2381 }
      resources: {{ toJson .Values.resources }}
      {{- $kill := dict "terminationGracePeriodSeconds" 30 }}
      startupProbe: {{ include "cairn.probe" (list "/livez" 5 180 (merge dict (.Values.startupProbe | default dict) $kill)) }}
      livenessProbe: {{ include "cairn.probe" (list "/livez" 10 8 (merge dict (.Values.livenessProbe | default dict) $kill)) }}
      # A learner is not ready, so a rolling update and a drain wait until it votes.
      readinessProbe: {{ include "cairn.probe" (list "/readyz" 2 3 .Values.readinessProbe) }}
      volumeMounts:
        - { name: data, mountPath: /var/lib/cairn }
        - { name: members, mountPath: /etc/cairn/members, readOnly: true }
        - { name: server, mountPath: /etc/cairn/server, readOnly: true }
        - { name: peer, mountPath: /etc/cairn/peer, readOnly: true }
        - { name: root, mountPath: /etc/cairn/root, readOnly: true }
        {{- include "cairn.items" .Values.extraVolumeMounts | nindent 8 }}
  volumes:
    - { name: members, configMap: { name: {{ $name }}-members } }
    - { name: server, secret: { secretName: {{ $name }}-server, defaultMode: 0440 } }
    - { name: peer, secret: { secretName: {{ $name }}-peer, defaultMode: 0440 } }
    # Only cairnctl reads this one, so a member also starts without it.
    - { name: root, secret: { secretName: {{ $name }}-root, defaultMode: 0440, optional: true } }
    {{- include "cairn.items" .Values.extraVolumes | nindent 4 }}
{{- end }}
