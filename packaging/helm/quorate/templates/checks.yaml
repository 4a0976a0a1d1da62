{{- /* Rejects what the schema cannot: combinations of values, and changes that the running release would not survive. */}}
{{- $name := include "quorate.name" . }}
{{- $values := .Values }}
{{- $replicas := int $values.replicas }}

{{- if gt (len $name) 45 }}
{{- fail (printf "the name %s is longer than 45 characters: set fullnameOverride" $name) }}
{{- end }}
{{- if and $values.tls.secretName $values.tls.certManager.issuerRef }}
{{- fail "set either tls.secretName or tls.certManager.issuerRef, not both" }}
{{- end }}
{{- if and (or (hasPrefix "/" $values.backup.to) (hasPrefix "/" $values.restore.from)) (not $values.backup.existingClaim) }}
{{- fail "an archive in /backup needs backup.existingClaim" }}
{{- end }}
{{- if and (or $values.restore.at $values.restore.timeline) (not $values.restore.from) }}
{{- fail "restore.at and restore.timeline need restore.from" }}
{{- end }}
{{- if and .Release.IsInstall $values.restore.from (gt $replicas 1) (not $values.restore.at) }}
{{- fail "restore.at is required, so that all members restore the same state" }}
{{- end }}
{{- if and (or $values.auth.rootPasswordSecret $values.restore.from) (not $values.jobs.enabled) }}
{{- fail "auth.rootPasswordSecret and restore.from need jobs.enabled" }}
{{- end }}
{{- if and $values.monitoring.alerts (not $values.monitoring.podMonitor) }}
{{- fail "monitoring.alerts needs monitoring.podMonitor" }}
{{- end }}
{{- if and $values.recoverFrom (not (regexMatch (printf "^%s-[0-4]/" $name) $values.recoverFrom)) }}
{{- fail (printf "recoverFrom must name a pod of this release, such as %s-0" $name) }}
{{- end }}

{{- with dig "limits" dict $values.resources }}
{{- with .memory }}
{{- $units := dict "M" 1e6 "G" 1e9 "T" 1e12 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- if lt (mulf (regexFind "^[0-9.]+" .) (get $units (regexFind "[A-Za-z]+$" .))) 268435456.0 }}
{{- fail "resources.limits.memory must be at least 256Mi" }}
{{- end }}
{{- end }}
{{- end }}

{{- range $values.extraEnv }}
{{- if regexMatch "^ETCD_(NAME|DATA_DIR|CONFIG_FILE|FORCE_NEW_CLUSTER|AUTO_REJOIN|RECOVER_FROM|REFUSE_EMPTY_START|BACKUP_(TO|RETENTION)|INITIAL_CLUSTER.*|.*_URLS)$" .name }}
{{- fail (printf "extraEnv must not set %s, which the chart controls" .name) }}
{{- end }}
{{- end }}

{{- /* The rest inspects the cluster, so `helm template` skips it. */}}
{{- $deployed := dig "data" dict (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-deployed" $name)) }}
{{- $restore := include "quorate.restore" . }}
{{- if and $restore .Release.IsInstall }}
{{- range $i := until 5 }}
{{- $claim := printf "data-%s-%d" $name $i }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
{{- fail (printf "a restore needs new volumes, but %s exists: delete the old volumes, or install under another name" $claim) }}
{{- end }}
{{- end }}
{{- end }}
{{- if and $restore $deployed (ne $restore (get $deployed "restore")) }}
{{- fail "only `helm install` restores a backup: uninstall this release first" }}
{{- end }}
{{- if include "quorate.isOldImage" . }}
{{- /* New pods of such a version would bootstrap a second cluster behind the same Service. */}}
{{- if and $deployed (gt $replicas (len (splitList "," $deployed.members))) }}
{{- fail "adding members needs version 0.1.3 or later: upgrade the image first" }}
{{- end }}
{{- if and $restore .Release.IsInstall }}
{{- fail "a restore needs version 0.1.3 or later" }}
{{- end }}
{{- end }}
