{{- if include "quorate.migrateFrom" . }}
# Requests the switch through a file in the pods. A change of the pods themselves would restart them, and their copies.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quorate.name" . }}-migration
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
data: {{ ternary (dict "switch" "true") dict (.Values.migrate.switch | default false) | toJson }}
{{- end }}
