{{- /* Takes the place of Helm's hooks for tools that only render the chart. It must work if all objects are applied at once. */}}
{{- if and (or .Values.jobs.enabled .Values.standaloneManifest) (include "quorate.isOnlyRendered" .) }}
{{- $name := include "quorate.name" . }}
{{- $labels := include "quorate.labels" . }}
# The Job below adds state=existing once the cluster has a quorum. From then on, pods with empty volumes neither bootstrap
# nor restore. Applying this object again leaves that entry alone.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-formed
  labels:
    {{- $labels | nindent 4 }}
{{- if not .Values.serviceAccountName }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-jobs
  labels:
    {{- $labels | nindent 4 }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-jobs
  labels:
    {{- $labels | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-formed], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-jobs
  labels:
    {{- $labels | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-jobs}
subjects:
  # Without a namespace, this is the binding's own.
  - {kind: ServiceAccount, name: {{ .Values.serviceAccountName | default (printf "%s-jobs" $name) }}}
{{- if not .Values.jobs.enabled }}
---
# It deletes itself, since a Job cannot be updated.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-formed
  labels:
    {{- $labels | nindent 4 }}
spec:
  ttlSecondsAfterFinished: 0
  template:
    {{- include "quorate.jobPod" (merge (dict "apiAccount" (printf "%s-jobs" $name)) .) | nindent 4 }}
      containers:
        {{- $args := list "debug" "chart" "record-formed" (printf "%s-formed" $name) }}
        {{- include "quorate.jobContainer" (dict "root" . "name" "formed" "args" $args) | nindent 8 }}
{{- else }}
---
# The API server rejects a change of this, as it does for the StatefulSet's volumes, but before any member is removed.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-storage
  labels:
    {{- $labels | nindent 4 }}
  annotations:
    argocd.argoproj.io/sync-wave: "-2"
immutable: true
data:
  {{ include "quorate.storageKey" . | quote }}: "true"
---
# The default for the shrinking Job's list of deployed members.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-desired
  labels:
    {{- $labels | nindent 4 }}
  annotations:
    argocd.argoproj.io/sync-wave: "-2"
data:
  members: {{ include "quorate.members" . | quote }}
{{- if include "quorate.runsJobs" . }}
{{- range $step, $wave := dict "shrink" "-1" "configure" "0" }}
{{- $spec := include (printf "quorate.%sJob" $step) $ }}
---
# A Job cannot be updated, so its name depends on its content. It deletes itself, so that the next apply runs it again.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $step }}-{{ sha256sum $spec | trunc 7 }}
  labels:
    {{- $labels | nindent 4 }}
  annotations:
    argocd.argoproj.io/hook: Sync
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation
    argocd.argoproj.io/sync-wave: {{ quote $wave }}
spec:
  ttlSecondsAfterFinished: 60
  activeDeadlineSeconds: 14400
  {{- $spec | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
