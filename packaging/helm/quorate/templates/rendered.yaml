{{- /* Takes the place of Helm's hooks for tools that only render the chart. It must work if all objects are applied at once. */}}
{{- if and .Values.jobs.enabled (include "quorate.isOnlyRendered" .) }}
{{- $name := include "quorate.name" . }}
{{- $labels := include "quorate.labels" . }}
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
