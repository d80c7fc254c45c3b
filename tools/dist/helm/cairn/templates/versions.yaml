# SPDX-License-Identifier: Apache-2.0
{{- /* A member shares a cluster only with the previous release, so a rolling update must not skip that one. */}}
{{- $oldImage := ":v?0[.][0-3]([.][^/]*)?$" }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "cairn.name" .) }}
{{- if and .Release.IsUpgrade $live }}
{{- /* The chart has set this annotation since 0.4.0. */}}
{{- $isOld := not (dig "metadata" "annotations" "cairn/chart" "" $live) }}
{{- range $live.spec.template.spec.containers }}
{{- if and (eq .name "cairn") (regexMatch $oldImage .image) }}{{ $isOld = true }}{{ end }}
{{- end }}
{{- if $isOld }}
{{- fail (printf "this release runs a chart or an image before 0.4.0, whose members cannot share a cluster with this version. Upgrade through 0.4.0: run `helm upgrade %s cairn-chart-0.4.0.tar.gz --namespace %s --reuse-values --set image.tag=`, and wait for the rollout" .Release.Name .Release.Namespace) }}
{{- end }}
{{- end }}
{{- if regexMatch $oldImage (include "cairn.image" .) }}
{{- fail "this chart needs an image of 0.4.0 or later: change or remove image.tag" }}
{{- end }}
