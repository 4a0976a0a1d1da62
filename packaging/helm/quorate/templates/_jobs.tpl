{{/* Parts of the Jobs, which are clients of the cluster. */}}

{{/* The pods have no `app` label, so that the Services and the disruption budget ignore them. */}}
{{- define "quorate.jobPod" -}}
metadata:
  labels:
    app.kubernetes.io/name: quorate-job
    app.kubernetes.io/instance: {{ .Release.Name | quote }}
    {{- with .Values.jobs.podLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- with .Values.jobs.podAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  restartPolicy: Never
  {{- include "quorate.pod" . | nindent 2 }}
{{- end -}}

{{/*
A container that runs a client command. Arguments: `root`, `name` and `args`; and `beforeUpgrade` if it runs before the
release's objects are changed. Its Secrets are then optional, since the upgrade itself may create them.
A command with `changesNothing` in the cluster gets no password.
*/}}
{{- define "quorate.jobContainer" -}}
{{- $root := .root }}
{{- $name := include "quorate.name" $root }}
{{- $endpoints := list }}
{{- range $i := until (int $root.Values.replicas) }}
{{- $endpoints = append $endpoints (printf "%s://%s-%d.%s-members.$(POD_NAMESPACE).svc:2379" (include "quorate.scheme" $root) $name $i $name) }}
{{- end -}}
- name: {{ .name }}
  image: {{ include "quorate.jobImage" $root }}
  args: {{ toJson (prepend .args "quorate") }}
  {{- if .beforeUpgrade }}
  # This may run before the first installation too. Nothing is deployed then, so nothing shrinks.
  envFrom:
    - {prefix: DEPLOYED_, configMapRef: {name: {{ $name }}-desired}}
    - {prefix: DEPLOYED_, configMapRef: {name: {{ $name }}-deployed, optional: true}}
  {{- end }}
  env:
    - name: POD_NAMESPACE
      valueFrom:
        fieldRef: {fieldPath: metadata.namespace}
    - {name: ETCDCTL_ENDPOINTS, value: {{ join "," $endpoints | quote }}}
    {{- if not .changesNothing }}
    {{- if include "quorate.isOnlyRendered" $root }}
    # If the storage settings have changed, the StatefulSet is rejected, and this keeps the Job from changing the membership.
    - name: STORAGE_IS_UNCHANGED
      valueFrom:
        configMapKeyRef: {name: {{ $name }}-storage, key: {{ include "quorate.storageKey" $root | quote }}}
    {{- end }}
    {{- with $root.Values.auth.rootPasswordSecret }}
    - {name: ETCDCTL_USER, value: root}
    - name: ETCDCTL_PASSWORD
      valueFrom:
        secretKeyRef: {name: {{ . }}, key: password, optional: {{ $.beforeUpgrade | default false }}}
    {{- end }}
    {{- end }}
    {{- if include "quorate.tlsSecret" $root }}
    {{- include "quorate.clientTlsEnv" $root | nindent 4 }}
  volumeMounts:
    - {name: tls, mountPath: /tls, readOnly: true}
    {{- end }}
  resources:
    requests: {cpu: 10m, memory: 32Mi}
    limits: {memory: 128Mi}
  {{- include "quorate.container" $root | nindent 2 }}
{{- end -}}

{{/* Arguments: `root` and `beforeUpgrade`. */}}
{{- define "quorate.jobVolumes" -}}
{{- with include "quorate.tlsSecret" .root -}}
volumes:
  - name: tls
    secret: {secretName: {{ . }}, defaultMode: 288, optional: {{ $.beforeUpgrade | default false }}}
{{- end -}}
{{- end -}}

{{/* A Job that waits for a quorum, makes the membership equal to the pods, and then enables authentication. */}}
{{- define "quorate.configureJob" -}}
{{- $name := include "quorate.name" . }}
{{- $pod := . }}
{{- $steps := list }}
{{- if include "quorate.migrateFrom" . }}
{{- $steps = append $steps (dict "name" "switch" "args" (list "debug" "chart" "await-switch")) }}
{{- end }}
{{- if include "quorate.isOnlyRendered" . }}
{{- $pod = merge (dict "apiAccount" (printf "%s-jobs" $name)) . }}
{{- $steps = append $steps (dict "name" "formed" "args" (list "debug" "chart" "record-formed" (printf "%s-formed" $name))) }}
{{- end }}
{{- $steps = append $steps (dict "name" "members" "args" (list "member" "sync" (include "quorate.members" .) "--timeout=1h")) }}
{{- if .Values.auth.rootPasswordSecret }}
{{- $steps = append $steps (dict "name" "auth" "args" (list "auth" "enable" "--create-root")) }}
{{- end -}}
backoffLimit: 3
template:
  {{- include "quorate.jobPod" $pod | nindent 2 }}
    {{- with initial $steps }}
    initContainers:
      {{- range . }}
      {{- include "quorate.jobContainer" (set . "root" $) | nindent 6 }}
      {{- end }}
    {{- end }}
    containers:
      {{- include "quorate.jobContainer" (set (last $steps) "root" .) | nindent 6 }}
    {{- include "quorate.jobVolumes" (dict "root" .) | nindent 4 }}
{{- end -}}

{{/* A Job that removes members before their pods are deleted. */}}
{{- define "quorate.shrinkJob" -}}
backoffLimit: 0
template:
  {{- include "quorate.jobPod" . | nindent 2 }}
    containers:
      {{- $args := list "member" "sync" (include "quorate.members" .) "--shrink-from=$(DEPLOYED_members)" "--timeout=2m" }}
      {{- include "quorate.jobContainer" (dict "root" . "name" "members" "args" $args "beforeUpgrade" true) | nindent 6 }}
    {{- include "quorate.jobVolumes" (dict "root" . "beforeUpgrade" true) | nindent 4 }}
{{- end -}}
