# SPDX-License-Identifier: Apache-2.0
{{- if include "cairn.createsRoles" . }}
{{- $name := include "cairn.name" . }}
{{- /* The members may need the image pull secrets of the default account. */}}
{{- $account := .Values.serviceAccountName | default "default" }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-members
  annotations:
    # Pods outlive their revision. After an uninstall, they need this Role to learn that all of them stop.
    helm.sh/resource-policy: keep
rules:
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [{{ $name | quote }}]
    verbs: [get]
  # No member starts an empty cluster while a pod beyond `replicas` has a volume.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames:
      {{- range untilStep 1 7 1 }}
      - data-{{ $name }}-{{ . }}
      {{- end }}
    verbs: [get]
  # The members record here that they have had a cluster, and which clusters a recovery has replaced.
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ $name }}-cairn-record]
    verbs: [get, create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  # Each account has its own, so a surplus pod can still leave if the same upgrade changes the account.
  name: {{ $name }}-members-{{ $account }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-members }
subjects:
  - { kind: ServiceAccount, name: {{ quote $account }}, namespace: {{ .Release.Namespace | quote }} }
{{- if eq (include "cairn.issuer" .) "chart" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-certificates
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ $name }}-ca, {{ $name }}-root, {{ $name }}-peer, {{ $name }}-server]
    verbs: [get, create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-certificates
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-certificates }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}-certificates, namespace: {{ .Release.Namespace | quote }} }
{{- end }}
{{- end }}
