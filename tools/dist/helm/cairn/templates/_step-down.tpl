{{/* SPDX-License-Identifier: Apache-2.0 */}}

{{/* What the StatefulSet's annotations tell the next upgrade. step-down.yaml reads them. */}}

{{/* Changes whenever the members must restart. */}}
{{- define "cairn.podHash" -}}
{{ include "cairn.memberPod" . | fromYaml | toJson | sha256sum }}
{{- end }}

{{/* Prints the most replicas that the release is known to have had. So many members may still exist. */}}
{{- define "cairn.replicasMax" -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "cairn.name" .) }}
{{- max .Values.replicas (dig "spec" "replicas" 0 $live) (dig "metadata" "annotations" "cairn/replicas-max" 0 $live) }}
{{- end }}
