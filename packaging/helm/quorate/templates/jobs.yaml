{{- if .Values.jobs.enabled }}
{{- $name := include "quorate.name" . }}
{{- $configure := include "quorate.configureJob" . -}}
# What is running now. A hook reads it before an upgrade or a rollback replaces it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-deployed
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
data:
  members: {{ include "quorate.members" . | quote }}
  restore: {{ include "quorate.restore" . | quote }}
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
  backoffLimit: 0
  template:
    {{- include "quorate.jobPod" . | nindent 4 }}
      containers:
        {{- $args := list "member" "sync" (include "quorate.members" .) "--shrink-from=$(DEPLOYED_MEMBERS)" "--timeout=2m" }}
        {{- include "quorate.jobContainer" (dict "root" . "name" "members" "args" $args "beforeUpgrade" true) | nindent 8 }}
      {{- include "quorate.jobVolumes" (dict "root" . "beforeUpgrade" true) | nindent 6 }}
---
# Adds members. This is not a hook: with --wait, Helm runs post-upgrade hooks only when the pods are ready, and a new
# pod is not ready until it is a member. A Job cannot be updated, so each revision has its own.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-configure-{{ print .Release.Revision $configure | sha256sum | trunc 7 }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  {{- $configure | nindent 2 }}
{{- if or .Values.auth.rootPasswordSecret .Values.restore.from }}
---
# Keeps `helm install` from returning before the cluster has a quorum and requires authentication.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-install
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- $configure | nindent 2 }}
{{- end }}
{{- end }}
