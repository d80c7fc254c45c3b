# SPDX-License-Identifier: Apache-2.0
{{- $name := include "cairn.name" . }}
{{- $domain := include "cairn.domain" . }}
{{- $labels := include "cairn.labels" (list . "cairn") }}
{{- $replicas := int .Values.replicas }}
{{- if lt $replicas 1 }}
{{- fail "replicas must be 1 or more" }}
{{- end }}
{{- if eq (dig "whenScaled" "" (.Values.storage.retentionPolicy | default dict)) "Delete" }}
{{- fail "storage.retentionPolicy.whenScaled=Delete would also delete the volume of a member that could not leave its cluster, and with it the quorum. Remove that value, and delete surplus PVCs after a scale-down" }}
{{- end }}
{{- $container := first (include "cairn.memberPod" . | fromYaml).spec.containers }}
{{- include "cairn.refuseShadowedVariables" (list "ETCD" .Values.extraEnv $container.command) }}
{{- /* Under another name the members would get new volumes, and start an empty cluster. */}}
{{- if and .Release.IsUpgrade (not (lookup "apps/v1" "StatefulSet" .Release.Namespace $name)) }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $isOfRelease := eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name }}
{{- $isOfChart := eq (dig "metadata" "annotations" "cairn/chart" $.Chart.Name .) $.Chart.Name }}
{{- $runsCairn := eq (dig "spec" "selector" "matchLabels" "app.kubernetes.io/name" "" .) "cairn" }}
{{- if and $isOfRelease $isOfChart $runsCairn }}
{{- fail (printf "the members are called %s, and would start an empty cluster as %s. Set fullnameOverride=%s" .metadata.name $name .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-members
  annotations:
    cairn/restored-from: {{ include "cairn.restoredFrom" . | quote }}
data:
  # The members read this again and again, so scaling restarts no pod. The StatefulSet's own count overrules its length.
  members: |
    {{- range until $replicas }}
    {{ $name }}-{{ . }}=https://{{ $name }}-{{ . }}.{{ $domain }}:2380
    {{- end }}
  # What cairnctl uses in the pods. Unlike ETCDCTL_ variables, a context does not conflict with a command's own flags.
  contexts.json: |
    {{- $endpoints := list }}
    {{- range until $replicas }}
    {{- $endpoints = append $endpoints (printf "https://%s-%d.%s:2379" $name . $domain) }}
    {{- end }}
    {{- $context := dict "cacert" "/etc/cairn/root/ca.crt" "cert" "/etc/cairn/root/tls.crt" "key" "/etc/cairn/root/tls.key" }}
    {{- $_ := set $context "endpoints" (join "," $endpoints) }}
    {{ dict "current" "release" "contexts" (dict "release" $context) | toJson }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  annotations:
    # A parent chart may include this one twice, under two aliases.
    cairn/chart: {{ .Chart.Name }}
    cairn/pod-hash: {{ include "cairn.podHash" . | quote }}
    cairn/surplus-members-leave: {{ include "cairn.createsRoles" . | quote }}
    cairn/replicas-max: {{ include "cairn.replicasMax" . | quote }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ $replicas }}
  # The first member founds the cluster only when all others say that they have no data.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ $labels }}
  template:
    {{- include "cairn.memberPod" . | nindent 4 }}
  {{- with .Values.storage.retentionPolicy }}
  persistentVolumeClaimRetentionPolicy: {{ toJson . }}
  {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "cairn.claim" . | nindent 8 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ $labels }}
