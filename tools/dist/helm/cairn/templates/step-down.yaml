# SPDX-License-Identifier: Apache-2.0
{{- /* A surplus member leaves its cluster before it stops, however `replicas` was changed. These checks are for those
       that cannot: they may not read the StatefulSet, or are down. */}}
{{- $name := include "cairn.name" . }}
{{- $replicas := int .Values.replicas }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $before := dig "spec" "replicas" 0 $live | int }}
{{- if lt $replicas $before }}
{{- $annotations := dig "metadata" "annotations" dict $live }}
{{- $isRolledOut := eq (dig "status" "currentRevision" "" $live) (dig "status" "updateRevision" "" $live) }}
{{- $membersLeave := and $isRolledOut (get $annotations "cairn/surplus-members-leave") (include "cairn.createsRoles" .) }}
{{- if not $membersLeave }}
{{- $majority := add1 (div $before 2) }}
{{- $down := sub $before (dig "status" "readyReplicas" 0 $live) }}
{{- $advice := printf "First upgrade with replicas=%d and rbac.create=true, and wait for the rollout" $before }}
{{- if gt (dig "status" "replicas" 0 $live | int) $before }}
{{- fail "the pods of the last scale-down are still stopping. Wait until they are gone" }}
{{- else if lt $replicas (add $majority $down) }}
{{- fail (printf "%d replicas could cost the quorum, because the running members may stop without leaving the cluster. %s" $replicas $advice) }}
{{- else if ne (get $annotations "cairn/pod-hash") (include "cairn.podHash" .) }}
{{- fail (printf "this scale-down would also restart the remaining members, which could cost the quorum. %s" $advice) }}
{{- end }}
{{- end }}
{{- if or (not $membersLeave) (le (mul 2 $replicas) (int (include "cairn.replicasMax" .))) }}
---
# The remaining pods may be no majority of the real members, so each of those must respond first.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-step-down
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # The attempts take about 150 s, which is time for a removal, and less than Helm waits.
  backoffLimit: 4
  template:
    {{- include "cairn.hookPod" (list . "cairn-step-down" (list "cairnctl" "endpoint" "health" "--cluster")) | nindent 4 }}
{{- end }}
{{- end }}
