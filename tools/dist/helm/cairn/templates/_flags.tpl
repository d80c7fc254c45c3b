{{/* SPDX-License-Identifier: Apache-2.0 */}}

{{/* The flags that depend on what a release already runs with.

     `helm upgrade --reuse-values` replaces values.yaml by that of the installed chart, at every upgrade. So a value
     that any earlier chart lacks may be absent, and has its default in a template. */}}

{{/* Prints a value as a flag takes it. Helm reads a number in a file as a float, and would print 1e+06. */}}
{{- define "cairn.text" -}}
{{- if and (kindIs "float64" .) (eq . (floor .)) }}{{ int64 . }}{{ else if not (kindIs "invalid" .) }}{{ . }}{{ end }}
{{- end }}

{{/* Prints the variable of a flag's name, without its prefix. */}}
{{- define "cairn.variable" -}}
{{ . | upper | replace "-" "_" }}
{{- end }}

{{/* Prints "true" if the members' extraEnv sets a flag. The arguments are the root and the flag's name. */}}
{{- define "cairn.isInExtraEnv" -}}
{{- $variable := printf "ETCD_%s" (include "cairn.variable" (last .)) }}
{{- range (first .).Values.extraEnv }}
{{- if eq .name $variable }}true{{ end }}
{{- end }}
{{- end }}

{{/* Fails if a variable sets one of a container's flags, because the program would not start. The arguments are the
     prefix of its variables, the variables, and the command. */}}
{{- define "cairn.refuseShadowedVariables" -}}
{{- $prefix := first . }}
{{- $variables := index . 1 }}
{{- range last . }}
{{- $flag := regexFind "^--?[a-z][^=]*" . }}
{{- $variable := printf "%s_%s" $prefix (include "cairn.variable" (trimAll "-" $flag)) }}
{{- range $variables }}
{{- if eq .name $variable }}
{{- fail (printf "extraEnv has %s, but the pod also gets the flag %s, so it could not start. Remove the variable. To override a flag of the chart, use extraArgs" $variable $flag) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Prints the last value of a flag, or nothing. The arguments are a command line as one string, and the flag's name. */}}
{{- define "cairn.flagValue" -}}
{{- $flag := printf "(^| )--?%s[= ]" (last .) }}
{{- with regexFindAll (printf "%s[^ ]+" $flag) (first .) -1 }}{{ regexReplaceAll $flag (last .) "" }}{{ end }}
{{- end }}

{{/* Prints the command line of a workload in the cluster. Prints nothing if there is none, and in `helm template`.
     The arguments are the root, the kind and the name. */}}
{{- define "cairn.liveCommand" -}}
{{- with lookup "apps/v1" (index . 1) (first .).Release.Namespace (last .) }}
{{- range .spec.template.spec.containers }}
{{- if has .name (list "cairn" "backup") }}{{ join " " .command }}{{ end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Prints `extraArgs` and then a group of retention flags, as {"args": [...]}. Each of `flags` has a name, a value and a
     default, and may have `isInEnv`. A default is only for a new workload: in one that runs, it would delete what its
     owner has kept so far. */}}
{{- define "cairn.withRetention" -}}
{{- $args := list }}
{{- range .extraArgs }}{{ $args = append $args (include "cairn.text" .) }}{{ end }}
{{- $isInExtraArgs := false }}
{{- range .flags }}
{{- if include "cairn.flagValue" (list (join " " $args) .name) }}{{ $isInExtraArgs = true }}{{ end }}
{{- end }}
{{- range .flags }}
{{- $value := include "cairn.text" .value }}
{{- if not (or $value $isInExtraArgs .isInEnv) }}
{{- $value = empty $.live | ternary .default (include "cairn.flagValue" (list $.live .name)) }}
{{- end }}
{{- if $value }}{{ $args = append $args (printf "--%s=%s" .name $value) }}{{ end }}
{{- end }}
{{- dict "args" $args | toJson }}
{{- end }}

{{- define "cairn.memberArgs" -}}
{{- $compaction := .Values.compaction | default dict }}
{{- $mode := dict "name" "auto-compaction-mode" "value" $compaction.mode "default" "" }}
{{- $retention := dict "name" "auto-compaction-retention" "value" $compaction.retention "default" "1h" }}
{{- range list $mode $retention }}{{ $_ := set . "isInEnv" (include "cairn.isInExtraEnv" (list $ .name)) }}{{ end }}
{{- $live := include "cairn.liveCommand" (list . "StatefulSet" (include "cairn.name" .)) }}
{{- $json := include "cairn.withRetention" (dict "flags" (list $mode $retention) "extraArgs" .Values.extraArgs "live" $live) }}
{{- $line := join " " (fromJson $json).args }}
{{- $countsRevisions := eq (include "cairn.flagValue" (list $line $mode.name)) "revision" }}
{{- $isNumber := regexMatch "^[0-9]+$" (include "cairn.flagValue" (list $line $retention.name)) }}
{{- if and (or $mode.value $retention.value) $countsRevisions (not $isNumber) (not $retention.isInEnv) }}
{{- fail "the compaction mode is `revision`: set compaction.retention to a number of revisions, or compaction.mode to `periodic`" }}
{{- end }}
{{- $json }}
{{- end }}

{{/* A running release whose backup.extraArgs has no retention flag may keep every backup. `helm template` cannot tell it
     from a new one, so it gives that list no default. A lookup of a list is empty only without a cluster. */}}
{{- define "cairn.backupArgs" -}}
{{- $mayKeepAll := and (kindIs "slice" .Values.backup.extraArgs) (not (lookup "apps/v1" "Deployment" .Release.Namespace "")) }}
{{- $keepFor := dict "name" "keep-for" "value" .Values.backup.keepFor "default" (ternary "" "7d" $mayKeepAll) }}
{{- $keep := dict "name" "keep" "value" .Values.backup.keep "default" (ternary "" "30" $mayKeepAll) }}
{{- $live := include "cairn.liveCommand" (list . "Deployment" (printf "%s-backup" (include "cairn.name" .))) }}
{{- include "cairn.withRetention" (dict "flags" (list $keepFor $keep) "extraArgs" .Values.backup.extraArgs "live" $live) }}
{{- end }}

{{/* Prints "true" if a backup to a new S3 target has neither a recipient nor the choice to do without. It cannot begin in
     an empty target. */}}
{{- define "cairn.lacksEncryptionChoice" -}}
{{- $backup := .Values.backup }}
{{- $live := include "cairn.liveCommand" (list . "Deployment" (printf "%s-backup" (include "cairn.name" .))) }}
{{- $isNew := and (hasPrefix "s3://" (toString $backup.target)) (not (has $backup.target (splitList " " $live))) }}
{{- $hasFlag := regexMatch "--(recipient|unencrypted)" (toJson $backup.extraArgs) }}
{{- if and $isNew (not (or $backup.recipients $backup.unencrypted $hasFlag)) }}true{{ end }}
{{- end }}

{{- define "cairn.encryptionAdvice" -}}
Set backup.recipients to an age public key, or backup.unencrypted=true to store all values and password hashes in the clear
{{- end }}

{{/* Prints "true" if other applications may hold certificates of the release's CA. */}}
{{- define "cairn.sharesIssuer" -}}
{{- if and (eq (include "cairn.issuer" .) "cert-manager") .Values.certManager.issuerRef }}true{{ end }}
{{- end }}

{{/* The SAN that tells this release's root certificate from that of another release. */}}
{{- define "cairn.rootDnsName" -}}
root.{{ include "cairn.name" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{/* Prints how the members recognize a client: commonName, dnsName, any, or extraArgs if a flag there decides.
     A running release keeps its way, because the chart cannot know which clients another way would lock out. For the
     same reason, a shared issuer has no default: `helm template` cannot tell a running release from a new one. */}}
{{- define "cairn.clientMatch" -}}
{{- $tls := .Values.tls | default dict }}
{{- $live := include "cairn.liveCommand" (list . "StatefulSet" (include "cairn.name" .)) }}
{{- $hasOwnPeerFlag := contains "-peer-cert-allowed-cn" (toJson .Values.extraArgs) }}
{{- $runsWithSharedIssuer := and $live (or $hasOwnPeerFlag (contains "--peer-cert-allowed-hostname" $live)) }}
{{- if contains "-client-cert-allowed-" (toJson .Values.extraArgs) }}
{{- if or $tls.clientMatch $tls.clientNames }}
{{- fail "extraArgs has a --client-cert-allowed flag: remove it, or leave tls.clientMatch and tls.clientNames empty" }}
{{- end -}}
extraArgs
{{- else if $tls.clientMatch }}{{ $tls.clientMatch }}
{{- else if contains "--client-cert-allowed-hostname" $live }}dnsName
{{- else if and (include "cairn.sharesIssuer" .) (not $runsWithSharedIssuer) }}
{{- fail "other applications and releases hold certificates of certManager.issuerRef, so choose the clients. With tls.clientMatch=dnsName, the members accept only this release's root and the SANs in tls.clientNames. `commonName`, the default of the chart 0.4.0, also accepts the root of every other release of that issuer" }}
{{- else if or $tls.clientNames (contains "--client-cert-allowed-cn" $live) }}commonName
{{- else }}any
{{- end }}
{{- end }}

{{/* Prints the flags that name the accepted certificates, as items of a list. */}}
{{- define "cairn.allowedCertificates" -}}
{{- /* The peer certificate of every release has the common name `peer`, but only that of this release has this SAN. */}}
{{- if and (include "cairn.sharesIssuer" .) (not (contains "-peer-cert-allowed-cn" (toJson .Values.extraArgs))) -}}
- --peer-cert-allowed-hostname={{ include "cairn.name" . }}-0.{{ include "cairn.domain" . }}
{{- else -}}
- --peer-cert-allowed-cn=peer
{{- end }}
{{- $match := include "cairn.clientMatch" . }}
{{- $names := (.Values.tls).clientNames | default list }}
{{- if eq $match "commonName" }}
- {{ prepend $names "root" | join "," | printf "--client-cert-allowed-cn=%s" | quote }}
{{- else if eq $match "dnsName" }}
- {{ prepend $names (include "cairn.rootDnsName" .) | join "," | printf "--client-cert-allowed-hostname=%s" | quote }}
{{- end }}
{{- end }}
