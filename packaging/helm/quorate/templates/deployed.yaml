# What is running now. A hook and the chart's checks read it before an upgrade or a rollback replaces it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quorate.name" . }}-deployed
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
data:
  members: {{ include "quorate.members" . | quote }}
  restore: {{ include "quorate.restore" . | quote }}
  migrate: {{ include "quorate.migrateFrom" . | quote }}
  {{- if include "quorate.choosesBump" . }}
  # Chosen once, since all members must restore with the same amount.
  {{- $deployed := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-deployed" (include "quorate.name" .)) }}
  bumpRevision: {{ dig "data" "bumpRevision" (include "quorate.bumpNow" .) $deployed | quote }}
  {{- end }}
