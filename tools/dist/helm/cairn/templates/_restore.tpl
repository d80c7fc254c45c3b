{{/* SPDX-License-Identifier: Apache-2.0 */}}

{{/* Prints "true" if this run of Helm must restore. After a failed install, `helm upgrade --install` is an upgrade of a
     release that has no members yet. The ConfigMap counts too, because a StatefulSet is deleted to resize its volumes. */}}
{{- define "cairn.isRestoreDue" -}}
{{- if .Values.restore.from }}
{{- $list := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-members" (include "cairn.name" .)) }}
{{- $members := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "cairn.name" .) }}
{{- if or .Release.IsInstall (not (or $list $members)) }}true{{ end }}
{{- end }}
{{- end }}

{{/* Prints "true" if the members must never bootstrap a cluster, because somebody has asked for a restore. The claim of
     the restore job tells that after restore.from is gone from the values. */}}
{{- define "cairn.comesFromRestore" -}}
{{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" (include "cairn.name" .)) }}
{{- if or (include "cairn.restoredFrom" .) (dig "metadata" "annotations" "helm.sh/hook" "" $claim) }}true{{ end }}
{{- end }}

{{/* Prints the backup that this release began with, or nothing. */}}
{{- define "cairn.restoredFrom" -}}
{{- $from := .Values.restore.from | default "" }}
{{- $list := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-members" (include "cairn.name" .)) }}
{{- $recorded := dig "metadata" "annotations" "cairn/restored-from" "" $list }}
{{- if and $from $list (ne $from $recorded) }}
{{- fail (printf "an upgrade cannot restore %s into members that already run. Install a new release for the restore, or remove restore.from" $from) }}
{{- end }}
{{- $from | default $recorded }}
{{- end }}
