# SPDX-License-Identifier: Apache-2.0
{{- if (.Values.auth).enabled }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "cairn.name" . }}-auth
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  template:
    {{- $command := list "cairnctl" "auth" "enable" "--add-root" "--command-timeout=1m" }}
    {{- include "cairn.hookPod" (list . "cairn-auth" $command) | nindent 4 }}
{{- end }}
