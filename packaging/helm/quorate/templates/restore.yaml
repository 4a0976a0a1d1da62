{{- if and (include "quorate.restore" .) (not (include "quorate.isOnlyRendered" .)) }}
{{- $name := include "quorate.name" . -}}
# Pods restore the backup only while this ConfigMap exists. Later, a pod with an empty volume must copy the current
# state from the other members instead.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-restore
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-delete-policy: before-hook-creation
data:
  requested: "true"
---
# Deletes the ConfigMap above: Helm replaces it with this one, which it then deletes. That happens once the restored
# cluster has a quorum or, if the installation was interrupted, before the next upgrade.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-restore
  annotations:
    helm.sh/hook: post-install,pre-upgrade,pre-rollback,post-delete
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}
