{{- /* Rejects what the schema cannot: combinations of values, and changes that the running release would not survive. */}}
{{- $name := include "quorate.name" . }}
{{- $values := .Values }}
{{- $replicas := int $values.replicas }}
{{- $restore := include "quorate.restore" . }}
{{- $etcd := include "quorate.migrateFrom" . }}

{{- range list (include "quorate.image" .) (include "quorate.jobImage" .) }}
{{- if regexMatch ":v?0\\.(1\\.[0-2]|[23]\\.0)\\b[^/]*$" . }}
{{- fail (printf "the image %s is older than 0.4.0, which this chart does not support: upgrade through 0.4.0, with the chart of that version" .) }}
{{- end }}
{{- end }}
{{- if gt (len $name) 45 }}
{{- fail (printf "the name %s is longer than 45 characters: set fullnameOverride" $name) }}
{{- end }}
{{- /* `helm upgrade --reuse-values` from an earlier chart has no such values. */}}
{{- $witness := $values.witness | default dict }}
{{- if and (eq (mod $replicas 2) 0) (not $witness.url) }}
{{- fail "an even number of replicas needs witness.url" }}
{{- end }}
{{- if and $witness.clientCert (not $witness.tlsSecret) }}
{{- fail "witness.clientCert needs witness.tlsSecret" }}
{{- end }}
{{- if and $witness.credentialsSecret $values.backup.credentialsSecret (ne $witness.credentialsSecret $values.backup.credentialsSecret) }}
{{- fail "witness.credentialsSecret and backup.credentialsSecret must be the same, since both set the AWS_* variables" }}
{{- end }}
{{- if and $values.tls.secretName $values.tls.certManager.issuerRef }}
{{- fail "set either tls.secretName or tls.certManager.issuerRef, not both" }}
{{- end }}
{{- if and (or (hasPrefix "/" $values.backup.to) (hasPrefix "/" $restore)) (not $values.backup.existingClaim) }}
{{- fail "an archive in /backup needs backup.existingClaim" }}
{{- end }}
{{- if and (or $values.restore.at $values.restore.timeline) (not $values.restore.from) }}
{{- fail "restore.at and restore.timeline need restore.from" }}
{{- end }}
{{- if and .Release.IsInstall $values.restore.from (gt $replicas 1) (not $values.restore.at) }}
{{- fail "restore.at is required, so that all members restore the same state" }}
{{- end }}
{{- if and (or $values.auth.rootPasswordSecret $restore $etcd) (not $values.jobs.enabled) }}
{{- fail "auth.rootPasswordSecret, restore and migrate need jobs.enabled" }}
{{- end }}
{{- if and (eq (toString $values.tls.peers) "false") (include "quorate.tlsSecret" .) }}
{{- fail "tls.peers=false cannot be combined with a certificate, which always secures the peer port too" }}
{{- end }}
{{- $isPeerPortChosen := or (kindIs "bool" $values.tls.peers) ($values.networkPolicy | default dict).enabled }}
{{- if and $values.auth.rootPasswordSecret (eq (include "quorate.peerScheme" .) "http") (not $isPeerPortChosen) }}
{{- $tls := printf "set tls.peers=true, upgrade without --wait, and restart all pods at once with `kubectl delete pod --selector app=%s`" $name }}
{{- if include "quorate.isOnlyRendered" . }}
{{- $tls = printf "create the Secret %s-peer-tls as the manual describes, set tls.peers=true, and restart any running pods at once" $name }}
{{- end }}
{{- fail (printf "authentication does not protect the peer port, through which any pod can read and change all data. To close it with TLS, %s. To close it without an outage, set networkPolicy.enabled=true, if your network plugin enforces policies. If you protect the port yourself, set tls.peers=false" $tls) }}
{{- end }}
{{- if gt (len (compact (list $values.restore.from $values.restore.snapshot $etcd))) 1 }}
{{- fail "set only one of restore.from, restore.snapshot and migrate.from" }}
{{- end }}
{{- if and (not $etcd) (compact (values ($values.migrate | default dict))) }}
{{- fail "migrate.switch and migrate.tlsSecret need migrate.from" }}
{{- end }}
{{- if and $etcd (ne (hasPrefix "https" $etcd) (ne (include "quorate.tlsSecret" .) "")) }}
{{- fail "clients are forwarded to etcd as they are, so use TLS if and only if migrate.from is https" }}
{{- end }}
{{- if and (or $values.consul.dns $values.consul.checkNetworks) (not $values.consul.enabled) }}
{{- fail "consul.dns and consul.checkNetworks need consul.enabled" }}
{{- end }}
{{- if and $values.auth.rootPasswordSecret $values.consul.dns (not $values.consul.dnsAnonymous) (not (contains "ETCD_CONSUL_DNS_ANONYMOUS" (toJson $values.extraEnv))) }}
{{- fail "DNS has no logins, so with authentication it would refuse every query: set consul.dnsAnonymous=true to answer anyone, or consul.dns=false" }}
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

{{- range $key, $_ := merge dict ($values.podLabels | default dict) ($values.jobs.podLabels | default dict) }}
{{- if has $key (list "app" "app.kubernetes.io/name" "app.kubernetes.io/instance") }}
{{- fail (printf "podLabels must not set %s, which the chart controls" $key) }}
{{- end }}
{{- end }}

{{- range $values.extraEnv }}
{{- if regexMatch "^ETCD_(NAME|DATA_DIR|CONFIG_FILE|FORCE_NEW_CLUSTER|AUTO_REJOIN|RECOVER_FROM|REFUSE_EMPTY_START|BACKUP_(TO|RETENTION|KEY_FILE)|INITIAL_CLUSTER.*|INITIAL_WITNESS|.*_URLS)$|^QUORATE_(REFUSE_ETCD_VOLUME|ROOT_PASSWORD)$" .name }}
{{- fail (printf "extraEnv must not set %s, which the chart controls" .name) }}
{{- end }}
{{- end }}

{{- range $values.extraVolumes }}
{{- if has .name (list "data" "tmp" "tls" "peer-tls" "witness-login" "witness-tls" "backup" "backup-key" "restore" "migration" "etcd-tls") }}
{{- fail (printf "extraVolumes must not use the name %s, which the chart controls" .name) }}
{{- end }}
{{- end }}
{{- range $values.extraVolumeMounts }}
{{- if regexMatch "^/data(/|$)" (clean .mountPath) }}
{{- fail (printf "extraVolumeMounts must not use %s: /data has the members' data" .mountPath) }}
{{- end }}
{{- end }}
{{- range ($values.service | default dict).aliases }}
{{- if has . (list $name (printf "%s-members" $name)) }}
{{- fail (printf "service.aliases must not contain %s, which the chart controls" .) }}
{{- end }}
{{- end }}

{{- if and (include "quorate.choosesBump" .) (include "quorate.isOnlyRendered" .) }}
{{- fail (printf "each rendering would raise the revision by another amount, but all members need the same: set restore.bumpRevision=%s for this restore, and remove it with the other restore values" (include "quorate.bumpNow" .)) }}
{{- end }}

{{- /* The rest inspects the cluster, so `helm template` skips it. */}}
{{- $deployed := dig "data" dict (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-deployed" $name)) }}
{{- if and $restore .Release.IsInstall }}
{{- range $i := until 5 }}
{{- $claim := printf "data-%s-%d" $name $i }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
{{- fail (printf "a restore needs new volumes, but %s exists. To continue with its data, remove the restore values. To restore, install under another name, or delete the volumes if their data is no longer needed" $claim) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* A restarted member would refuse its peers. The names in a certificate are plain text once its PEM is decoded. */}}
{{- with and (include "quorate.checksPeerNamespace" .) ($values.tls.secretName | default (include "quorate.peerSecret" .)) }}
{{- $pem := lookup "v1" "Secret" $.Release.Namespace . | dig "data" "tls.crt" "" | b64dec }}
{{- $certificates := "" }}
{{- range regexFindAll "-----[A-Za-z0-9+/=\\s]{100,}-----" $pem -1 }}
{{- $certificates = print $certificates (regexReplaceAll "[-\\s]" . "" | b64dec) }}
{{- end }}
{{- $domain := printf ".%s-members.%s.svc" $name $.Release.Namespace }}
{{- if and $certificates (not (contains $domain $certificates)) }}
{{- fail (printf "the certificate in the Secret %s does not name this namespace, so the members would refuse each other: reissue it for *%s too" . $domain) }}
{{- end }}
{{- end }}

{{- /* The API server would reject this only after the hook has removed members. */}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- range dig "spec" "volumeClaimTemplates" list $set }}
{{- $units := dict "m" 0.001 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $bytes := list }}
{{- range list .spec.resources.requests.storage $values.storage.size }}
{{- $bytes = append $bytes (mulf (regexFind "^[0-9.]+" .) (get $units (regexFind "[A-Za-z]*$" .))) }}
{{- end }}
{{- if or (ne (round (first $bytes) 0) (round (last $bytes) 0)) (ne (.spec.storageClassName | default "") (include "quorate.storageClass" $)) }}
{{- fail (printf "storage cannot be changed after the installation: keep storage.size=%s and storage.className=%s, and edit the PersistentVolumeClaims to grow the volumes" .spec.resources.requests.storage (.spec.storageClassName | default "")) }}
{{- end }}
{{- end }}

{{- /* The number of pods that the StatefulSet has now, and the ordinals of those that are ready. */}}
{{- $pods := $set | dig "spec" "replicas" 0 | int }}
{{- /* A witness completes half of an even number. */}}
{{- $majority := ternary (div (add1 $pods) 2) (add1 (div $pods 2)) (and (gt $pods 0) (not (empty $witness.url))) }}
{{- $ready := list }}
{{- $podOnNode := dict }}
{{- range $i := until $pods }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $i) }}
{{- $node := dig "spec" "nodeName" "" $pod }}
{{- if and $node (ne $values.spread.nodes "preferred") (lt $i $replicas) }}
{{- with get $podOnNode $node }}
{{- $other := $pod.metadata.name }}
{{- fail (printf "%s and %s share the node %s, whose loss would take both, and %s could not restart with spread.nodes=required if its volume is local. Move it while all pods are ready: cordon %s, delete the pod and, if its volume is local, the claim data-%s, and uncordon the node. To let members share a node, set spread.nodes=preferred" . $other $node $other $node $other) }}
{{- end }}
{{- $_ := set $podOnNode $node $pod.metadata.name }}
{{- end }}
{{- range dig "status" "conditions" list $pod }}
{{- if and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp) }}
{{- $ready = append $ready $i }}
{{- end }}
{{- end }}
{{- end }}

{{- /* An upgrade withdraws the request, and pods that have not restored the backup yet would wait forever. */}}
{{- if and (get $deployed "restore") (not $ready) (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-restore" $name)) }}
{{- fail (printf "the restore has not finished: wait until the pods are ready or, to correct its values, uninstall the release, delete its volumes and install it again. If the restored cluster has already served clients, delete the ConfigMap %s-restore instead" $name) }}
{{- end }}
{{- if and $restore $deployed (ne $restore (get $deployed "restore")) }}
{{- fail "only `helm install` restores a backup: uninstall this release first" }}
{{- end }}

{{- if and $etcd $deployed (not $deployed.migrate) }}
{{- fail "only `helm install` migrates from etcd: uninstall this release first" }}
{{- end }}
{{- if and $deployed.migrate (not (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-formed" $name))) }}
{{- if or (not $etcd) (ne $deployed.members (include "quorate.members" .)) }}
{{- fail "the migration has not switched over: keep migrate.from, replicas and tls, and set migrate.switch=true. To give up, uninstall the release and delete its volumes" }}
{{- end }}
{{- end }}

{{- /* With the Parallel policy, a rolling update deletes the highest pod even if a lower one is not ready. */}}
{{- if and (gt $pods 1) (eq (len $ready) $majority) (has (sub $pods 1 | int) $ready) (ne (int $values.allowOutageInRevision) .Release.Revision) }}
{{- fail (printf "only %d of %d pods are ready, so restarting %s-%d would lose the quorum: repair the other pods first, or set allowOutageInRevision=%d" (len $ready) $pods $name (sub $pods 1) .Release.Revision) }}
{{- end }}

{{- with $values.recoverFrom }}
{{- if ge (len $ready) $majority }}
{{- fail "the cluster has a quorum: remove recoverFrom, which could otherwise take effect when the pods restart" }}
{{- end }}
{{- /* A new cluster of the same name has the ID of the first one. The list is empty only under `helm template`. */}}
{{- $claim := printf "data-%s" (dir .) }}
{{- if and (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace "") (not (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim)) }}
{{- fail (printf "there is no volume %s to recover from: remove recoverFrom" $claim) }}
{{- end }}
{{- end }}
