{{- if and (include "quorate.runsJobs" .) (not (include "quorate.isOnlyRendered" .)) }}
{{- $name := include "quorate.name" . }}
{{- $configure := include "quorate.configureJob" . }}
{{- $job := printf "%s-configure-%s" $name (print .Release.Revision $configure | sha256sum | trunc 7) -}}
# The default for the next Job's list of deployed members.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-desired
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  members: {{ include "quorate.members" . | quote }}
---
# Removes members before their pods are deleted. It contacts the cluster only if the release shrinks, so it does not
# block an upgrade that repairs a cluster without a quorum.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-shrink
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- include "quorate.shrinkJob" . | nindent 2 }}
---
# Adds members. This is not a hook: with --wait, Helm runs post-upgrade hooks only when the pods are ready, and a new
# pod is not ready until it is a member. A Job cannot be updated, so each revision has its own.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $job }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  {{- $configure | nindent 2 }}
---
# A failed upgrade may have removed members and left the Job above, which has finished. A rollback must run it again, so
# Helm replaces it with this one, which it then deletes.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $job }}
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec:
  template:
    {{- include "quorate.jobPod" . | nindent 4 }}
      containers:
        {{- include "quorate.jobContainer" (dict "root" . "name" "nothing" "args" (list "version") "beforeUpgrade" true) | nindent 8 }}
      {{- include "quorate.jobVolumes" (dict "root" . "beforeUpgrade" true) | nindent 6 }}
{{- end }}
