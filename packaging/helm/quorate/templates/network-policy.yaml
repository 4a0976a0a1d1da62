{{- if (.Values.networkPolicy | default dict).enabled }}
{{- $name := include "quorate.name" . -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {app: {{ $name }}}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: {{ $name }}}
      ports: [{port: 2380}]
    - ports:
        - port: 2379
        {{- if include "quorate.tlsSecret" . }}
        - port: 2381
        {{- end }}
        {{- if .Values.zookeeper.enabled }}
        - port: 2181
        {{- end }}
        {{- if .Values.consul.enabled }}
        - port: 8500
        {{- end }}
        {{- if .Values.consul.dns }}
        - {port: 8600, protocol: UDP}
        - {port: 8600, protocol: TCP}
        {{- end }}
{{- end }}
