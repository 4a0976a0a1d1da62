{{- if not (include "quorate.isOnlyRendered" .) }}
{{- $name := include "quorate.name" . }}
{{- $formed := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-formed" $name) }}
{{- /* An upgrade completes an interrupted installation. It must not wait for a recovery, which needs a second command. */}}
{{- $hooks := ternary "post-install,post-upgrade" "post-install" (not (or $formed.data .Values.recoverFrom)) }}
{{- if include "quorate.runsJobs" . }}
# Keeps Helm from continuing before the cluster has a quorum and, if requested, requires authentication.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-install
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hooks }}
    # After a timeout, it must not apply its member list to a later installation.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec:
  {{- include "quorate.configureJob" . | nindent 2 }}
---
# Once this ConfigMap exists, pods with empty volumes only join a cluster. Lost data must not look like a new cluster.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-formed
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hooks }}
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation
data:
  state: existing
{{- end }}
---
# Deletes the ConfigMap above: Helm replaces it with this one, which it then deletes.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-formed
  annotations:
    helm.sh/hook: post-delete{{ if $formed }},pre-install{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}
