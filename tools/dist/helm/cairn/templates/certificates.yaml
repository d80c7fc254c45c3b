# SPDX-License-Identifier: Apache-2.0
{{- $name := include "cairn.name" . }}
{{- $members := printf "*.%s" (include "cairn.domain" .) }}
{{- $service := printf "%s.%s.svc" $name .Release.Namespace }}
{{- $tls := .Values.tls | default dict }}
{{- $clusterDomain := .Values.clusterDomain | default "cluster.local" }}
{{- $server := list $name (printf "%s.%s" $name .Release.Namespace) $service (printf "%s.%s" $service $clusterDomain) }}
{{- $server = concat $server (list $members (printf "%s.%s" $members $clusterDomain) "localhost") }}
{{- $server = concat $server ($tls.extraDnsNames | default list) | uniq }}
{{- $root := list }}
{{- if or (include "cairn.sharesIssuer" .) (eq (include "cairn.clientMatch" .) "dnsName") }}
{{- $root = list (include "cairn.rootDnsName" .) }}
{{- end }}
{{- if eq (include "cairn.issuer" .) "chart" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-certificates
---
# A template would create another CA each time that it is rendered without a cluster. This pod creates it once.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-certificates
spec:
  replicas: 1
  strategy: { type: Recreate }
  selector:
    matchLabels: {{ include "cairn.labels" (list . "cairn-certificates") }}
  template:
    metadata:
      {{- include "cairn.podMetadata" (list . "cairn-certificates") | nindent 6 }}
    spec:
      {{- include "cairn.podWithToken" . | nindent 6 }}
      serviceAccountName: {{ $name }}-certificates
      containers:
        - name: certificates
          {{- include "cairn.container" . | nindent 10 }}
          command:
            - cairn
            - cert
            - secrets
            - {{ quote $name }}
            - {{ concat $server ($tls.extraIpAddresses | default list) | join "," | printf "--hosts=%s" | quote }}
            - {{ printf "--peer-hosts=%s" $members | quote }}
            {{- with $root }}
            - --client-hosts={{ join "," . }}
            {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            requests: { cpu: 1m, memory: 16Mi }
{{- else if eq (include "cairn.issuer" .) "cert-manager" }}
{{- $hosts := dict "server" $server "peer" (list $members) "root" $root }}
{{- $issuer := .Values.certManager.issuerRef | default (dict "name" (printf "%s-ca" $name)) }}
{{- range $kind, $names := $hosts }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ $kind }}
spec:
  secretName: {{ $name }}-{{ $kind }}
  commonName: {{ $kind }}
  {{- with $names }}
  dnsNames: {{ toJson . }}
  {{- end }}
  {{- if and (eq $kind "server") $tls.extraIpAddresses }}
  ipAddresses: {{ toJson $tls.extraIpAddresses }}
  {{- end }}
  usages:
    - digital signature
    {{- if ne $kind "root" }}
    - server auth
    {{- end }}
    {{- if ne $kind "server" }}
    - client auth
    {{- end }}
  privateKey: { algorithm: ECDSA }
  issuerRef: {{ toJson $issuer }}
{{- end }}
{{- if not .Values.certManager.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-ca
spec:
  secretName: {{ $name }}-ca
  commonName: {{ $name }}-ca
  isCA: true
  duration: 87600h
  # The renewed authority keeps its key, so the members trust each other while they hold different copies of it.
  privateKey: { algorithm: ECDSA, rotationPolicy: Never }
  issuerRef: { name: {{ $name }}-self-signed }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-ca
spec:
  ca: { secretName: {{ $name }}-ca }
{{- end }}
{{- end }}
