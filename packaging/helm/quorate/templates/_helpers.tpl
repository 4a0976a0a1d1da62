{{/* Names, addresses and pod fragments that several templates use. */}}

{{- define "quorate.name" -}}
{{- .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-quorate" .Release.Name) (contains "quorate" .Release.Name)) -}}
{{- end -}}

{{/* `app` alone selects the members, as in the first manifest: a StatefulSet's selector cannot change. */}}
{{- define "quorate.labels" -}}
app: {{ include "quorate.name" . }}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* global.imageRegistry replaces the registry in the repository's name, if that has one. */}}
{{- define "quorate.repository" -}}
{{- with (.Values.global | default dict).imageRegistry -}}
{{ trimSuffix "/" . }}/{{ regexReplaceAll "^([^/]*[.:][^/]*|localhost)/" $.Values.image.repository "" }}
{{- else -}}
{{ .Values.image.repository }}
{{- end -}}
{{- end -}}

{{- define "quorate.image" -}}
{{ include "quorate.repository" . }}{{ with .Values.image.tag }}:{{ . }}{{ end }}
{{- end -}}

{{/* Not empty if the restore's version keeps the revision by default, and rejects --bump-revision=0. */}}
{{- define "quorate.keepsRevision" -}}
{{- $tag := include "quorate.jobImage" . | splitList ":" | last | trimPrefix "v" -}}
{{- if ne $tag .Chart.AppVersion }}{{ regexFind "^0\\.4\\.0\\b" $tag }}{{ end -}}
{{- end -}}

{{/* Not empty under `helm template`, as Argo CD and Kustomize run it. Helm's hooks then have no effect, or another one. */}}
{{- define "quorate.isOnlyRendered" -}}
{{- if not (lookup "apps/v1" "StatefulSet" .Release.Namespace "") }}true{{ end -}}
{{- end -}}

{{/* An installed release keeps its class, which cannot change. For the same reason, "-" renders no class rather than an empty one. */}}
{{- define "quorate.storageClass" -}}
{{- $global := .Values.global | default dict -}}
{{- $class := $global.defaultStorageClass | default $global.storageClass | default "" -}}
{{- range lookup "apps/v1" "StatefulSet" .Release.Namespace (include "quorate.name" .) | dig "spec" "volumeClaimTemplates" list -}}
{{- $class = ternary $class "" (hasKey .spec "storageClassName") -}}
{{- end -}}
{{- $class = .Values.storage.className | default $class -}}
{{- if ne $class "-" }}{{ $class }}{{ end -}}
{{- end -}}

{{/* The storage settings as the key of a ConfigMap. */}}
{{- define "quorate.storageKey" -}}
{{ .Values.storage.size }}{{ with include "quorate.storageClass" . }}_{{ . }}{{ end }}
{{- end -}}

{{/* etcd's URLs during a migration. `helm upgrade --reuse-values` from an earlier chart has no such values. */}}
{{- define "quorate.migrateFrom" -}}
{{- (.Values.migrate | default dict).from | default "" -}}
{{- end -}}

{{/* Not empty unless the Jobs are off, or would reach etcd because the switch has not been requested. */}}
{{- define "quorate.runsJobs" -}}
{{- if and .Values.jobs.enabled (or (not (include "quorate.migrateFrom" .)) .Values.migrate.switch) }}true{{ end -}}
{{- end -}}

{{- define "quorate.jobImage" -}}
{{ .Values.jobs.image | default (include "quorate.image" .) }}
{{- end -}}

{{/* The Secret with the certificate. Empty without TLS. */}}
{{- define "quorate.tlsSecret" -}}
{{- if .Values.tls.certManager.issuerRef -}}
{{ include "quorate.name" . }}-tls
{{- else -}}
{{ .Values.tls.secretName }}
{{- end -}}
{{- end -}}

{{- define "quorate.scheme" -}}
http{{ if include "quorate.tlsSecret" . }}s{{ end }}
{{- end -}}

{{/* The Secret that secures only the peer port. Empty if the peer port has the clients' certificate, or none. */}}
{{- define "quorate.peerSecret" -}}
{{- $name := include "quorate.name" . -}}
{{- $secret := printf "%s-peer-tls" $name -}}
{{- $isUsed := .Values.tls.peers -}}
{{- if not (kindIs "bool" $isUsed) -}}
{{- /* A running release keeps its scheme: a rolling update cannot change it. */ -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "template" "" -}}
{{- $running := $set | default (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-deployed" $name) | dig "data" "members" "") -}}
{{- $isPlain := contains (printf "%s-0=http://" $name) (toString $running) -}}
{{- $isWanted := or .Values.auth.rootPasswordSecret (lookup "v1" "Secret" .Release.Namespace $secret) -}}
{{- $isUsed = and $isWanted (not $isPlain) (not (include "quorate.isOnlyRendered" .)) -}}
{{- end -}}
{{- if and $isUsed (not (include "quorate.tlsSecret" .)) }}{{ $secret }}{{ end -}}
{{- end -}}

{{- define "quorate.peerScheme" -}}
http{{ if or (include "quorate.tlsSecret" .) (include "quorate.peerSecret" .) }}s{{ end }}
{{- end -}}

{{/* Not empty if the members accept only peers whose certificate names their namespace. Users may list the peers instead. */}}
{{- define "quorate.checksPeerNamespace" -}}
{{- if and (eq (include "quorate.peerScheme" .) "https") (not (contains "\"ETCD_PEER_CERT_ALLOWED_" (toJson .Values.extraEnv))) }}true{{ end -}}
{{- end -}}

{{/* The members, as in --initial-cluster. */}}
{{- define "quorate.members" -}}
{{- $name := include "quorate.name" . -}}
{{- $scheme := include "quorate.peerScheme" . -}}
{{- range $i := until (int .Values.replicas) -}}
{{ if $i }},{{ end }}{{ $name }}-{{ $i }}={{ $scheme }}://{{ $name }}-{{ $i }}.{{ $name }}-members:2380
{{- end -}}
{{- end -}}

{{/* The flags that identify a member, for `serve` and `restore`. */}}
{{- define "quorate.memberFlags" -}}
{{- $name := include "quorate.name" . -}}
- --name=$(POD_NAME)
- --data-dir=/data/quorate
- --initial-advertise-peer-urls={{ include "quorate.peerScheme" . }}://$(POD_NAME).{{ $name }}-members:2380
- --initial-cluster={{ include "quorate.members" . }}
- --initial-cluster-token={{ $name }}
{{- end -}}

{{/* The recovery target as text. Helm would print a large number from a values file with an exponent. */}}
{{- define "quorate.restoreAt" -}}
{{- if kindIs "string" .Values.restore.at }}{{ .Values.restore.at }}{{ else }}{{ int64 .Values.restore.at }}{{ end -}}
{{- end -}}

{{/* Identifies the restore that the values ask for. Empty if there is none. */}}
{{- define "quorate.restore" -}}
{{- if .Values.restore.from -}}
{{ .Values.restore.from }} {{ include "quorate.restoreAt" . }} {{ .Values.restore.timeline }}
{{- else if .Values.restore.snapshot -}}
{{ .Values.restore.snapshot }}
{{- end -}}
{{- end -}}

{{/* Not empty if there is a restore, and the chart chooses how far it raises the revision. */}}
{{- define "quorate.choosesBump" -}}
{{- $given := .Values.restore.bumpRevision -}}
{{- if and (include "quorate.restore" .) (or (kindIs "invalid" $given) (kindIs "string" $given)) }}true{{ end -}}
{{- end -}}

{{/*
The amount for a restore that begins now: 1,000,000,000, and 100,000 for each second since 2026. Only the clock shows an
earlier restore of the same data. A higher rate would soon exceed the 14 digits that clients in Lua print exactly.
*/}}
{{- define "quorate.bumpNow" -}}
{{- sub (now | unixEpoch) 1767225600 | max 0 | mul 100000 | add 1000000000 -}}
{{- end -}}

{{/* Lets client commands in a container reach the members over TLS. */}}
{{- define "quorate.clientTlsEnv" -}}
- {name: ETCDCTL_CACERT, value: /tls/ca.crt}
- {name: ETCDCTL_CERT, value: /tls/tls.crt}
- {name: ETCDCTL_KEY, value: /tls/tls.key}
{{- end -}}

{{/* Settings of every pod. One with an `apiAccount` in its context calls Kubernetes' API. */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: {{ not (empty .apiAccount) }}
{{- if and .apiAccount (not .Values.serviceAccountName) }}
serviceAccountName: {{ .apiAccount }}
{{- end }}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- $given := .Values.podSecurityContext | default dict }}
  {{- $hasUser := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "quorate.name" .) | dig "spec" "template" "spec" "securityContext" "runAsUser" 0 }}
  {{- $isNewOnOpenShift := and (.Capabilities.APIVersions.Has "security.openshift.io/v1") (not $given) (not $hasUser) }}
  {{- if not (dig "fromPlatform" $isNewOnOpenShift $given) }}
  {{- range $key := list "runAsUser" "runAsGroup" "fsGroup" }}
  {{ $key }}: {{ get $given $key | default 65532 | int64 }}
  {{- end }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with concat (.Values.image.pullSecrets | default list) ((.Values.global | default dict).imagePullSecrets | default list) }}
imagePullSecrets:
  {{- range . }}
  - name: {{ if kindIs "map" . }}{{ .name }}{{ else }}{{ . }}{{ end }}
  {{- end }}
{{- end }}
{{- range $key, $value := pick .Values "serviceAccountName" "priorityClassName" "nodeSelector" "tolerations" }}
{{- if $value }}
{{ toYaml (dict $key $value) }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The members' affinity: that of the values, and the term that keeps the members apart. */}}
{{- define "quorate.affinity" -}}
{{- $affinity := deepCopy (.Values.affinity | default dict) -}}
{{- $kind := "requiredDuringSchedulingIgnoredDuringExecution" -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (dict "app" (include "quorate.name" .))) -}}
{{- if eq .Values.spread.nodes "preferred" -}}
{{- $kind = "preferredDuringSchedulingIgnoredDuringExecution" -}}
{{- $term = dict "weight" 100 "podAffinityTerm" $term -}}
{{- end -}}
{{- $terms := $affinity.podAntiAffinity | default dict -}}
{{- set $terms $kind (append (get $terms $kind | default list) $term) | set $affinity "podAntiAffinity" | toYaml -}}
{{- end -}}

{{/* Settings of every container. */}}
{{- define "quorate.container" -}}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{/* Resources, volumes and credentials of the containers that use a member's data. */}}
{{- define "quorate.dataContainer" -}}
{{ include "quorate.container" . }}
resources:
  {{- range $key, $value := .Values.resources }}
  {{- if $value }}
  {{- toYaml (dict $key $value) | nindent 2 }}
  {{- end }}
  {{- end }}
{{- with .Values.backup.credentialsSecret | default (.Values.witness | default dict).credentialsSecret }}
envFrom:
  - secretRef: {name: {{ . }}}
{{- end }}
volumeMounts:
  - {name: data, mountPath: /data}
  - {name: tmp, mountPath: /tmp}
  {{- if .Values.backup.existingClaim }}
  - {name: backup, mountPath: /backup}
  {{- end }}
  {{- if .Values.backup.keySecret }}
  - {name: backup-key, mountPath: /backup-key, readOnly: true}
  {{- end }}
  {{- with .Values.extraVolumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end -}}
