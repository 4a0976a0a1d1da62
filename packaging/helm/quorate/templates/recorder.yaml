{{- /* Records that the cluster has formed where the hooks in formed.yaml do not. */}}
{{- $isOnlyRendered := include "quorate.isOnlyRendered" . }}
{{- if or $isOnlyRendered (not .Values.jobs.enabled) }}
{{- $name := include "quorate.name" . }}
{{- $labels := include "quorate.labels" . }}
# Gets state=existing once the cluster has a quorum. From then on, pods with empty volumes neither bootstrap
# nor restore. Applying this object again leaves that entry alone.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-formed
  labels:
    {{- $labels | nindent 4 }}
  {{- if not $isOnlyRendered }}
  # A hook, as in formed.yaml, so that a change of jobs.enabled keeps the object.
  annotations:
    helm.sh/hook: pre-install{{ if not (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-formed" $name)) }},pre-upgrade{{ end }}
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation
  {{- end }}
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
{{- /* During a migration, a ready port may be etcd's. The Job that waits for the switch records the cluster then. */}}
{{- if not (include "quorate.migrateFrom" .) }}
---
# Unlike a Job, this can be updated and never gives up. It also restores the entry if a tool has replaced the ConfigMap.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-formed
  labels:
    {{- $labels | nindent 4 }}
spec:
  schedule: "* * * * *"
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 0
  jobTemplate:
    spec:
      # Ends an attempt whose pod cannot start, so that the next one gets the current settings.
      activeDeadlineSeconds: 180
      template:
        {{- include "quorate.jobPod" (merge (dict "apiAccount" (printf "%s-jobs" $name)) .) | nindent 8 }}
          containers:
            {{- $args := list "debug" "chart" "record-formed" (printf "%s-formed" $name) }}
            {{- include "quorate.jobContainer" (dict "root" . "name" "formed" "args" $args "changesNothing" true) | nindent 12 }}
          {{- include "quorate.jobVolumes" (dict "root" .) | nindent 10 }}
{{- end }}
{{- end }}
