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
*/}}
{{- define "quorate.jobContainer" -}}
{{- $root := .root }}
{{- $name := include "quorate.name" $root }}
{{- $endpoints := list }}
{{- range $i := until (int $root.Values.replicas) }}
{{- $endpoints = append $endpoints (printf "%s://%s-%d.%s-members:2379" (include "quorate.scheme" $root) $name $i $name) }}
{{- end -}}
- name: {{ .name }}
  image: {{ include "quorate.jobImage" $root }}
  args: {{ toJson (prepend .args "quorate") }}
  {{- if .beforeUpgrade }}
  # Argo CD runs this before the first installation too. Nothing is deployed then, so nothing shrinks.
  envFrom:
    - {prefix: DEPLOYED_, configMapRef: {name: {{ $name }}-desired}}
    - {prefix: DEPLOYED_, configMapRef: {name: {{ $name }}-deployed, optional: true}}
  {{- end }}
  env:
    - {name: ETCDCTL_ENDPOINTS, value: {{ join "," $endpoints | quote }}}
    {{- with $root.Values.auth.rootPasswordSecret }}
    - {name: ETCDCTL_USER, value: root}
    - name: ETCDCTL_PASSWORD
      valueFrom:
        secretKeyRef: {name: {{ . }}, key: password, optional: {{ $.beforeUpgrade | default false }}}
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
{{- $sync := dict "root" . "name" "members" "args" (list "member" "sync" (include "quorate.members" .) "--timeout=1h") -}}
backoffLimit: 3
template:
  {{- include "quorate.jobPod" . | nindent 2 }}
    {{- if .Values.auth.rootPasswordSecret }}
    initContainers:
      {{- include "quorate.jobContainer" $sync | nindent 6 }}
    containers:
      {{- include "quorate.jobContainer" (dict "root" . "name" "auth" "args" (list "auth" "enable" "--create-root")) | nindent 6 }}
    {{- else }}
    containers:
      {{- include "quorate.jobContainer" $sync | nindent 6 }}
    {{- end }}
    {{- include "quorate.jobVolumes" (dict "root" .) | nindent 4 }}
{{- end -}}
