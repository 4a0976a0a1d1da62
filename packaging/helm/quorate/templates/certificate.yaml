{{- with .Values.tls.certManager.issuerRef }}
{{- $name := include "quorate.name" $ }}
{{- $namespace := $.Release.Namespace -}}
# One certificate for all members. They load a renewed one without a restart.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  labels:
    {{- include "quorate.labels" $ | nindent 4 }}
spec:
  secretName: {{ include "quorate.tlsSecret" $ }}
  issuerRef:
    {{- toYaml . | nindent 4 }}
  commonName: {{ $name }}-members
  privateKey: {algorithm: ECDSA, size: 256}
  usages: [digital signature, server auth, client auth]
  dnsNames:
    - "*.{{ $name }}-members"
    - "*.{{ $name }}-members.{{ $namespace }}.svc"
    {{- range $name := prepend (($.Values.service | default dict).aliases | default list) $name }}
    - {{ $name }}
    - {{ $name }}.{{ $namespace }}
    - {{ $name }}.{{ $namespace }}.svc
    - {{ $name }}.{{ $namespace }}.svc.cluster.local
    {{- end }}
    # For `kubectl port-forward`.
    - localhost
    {{- range $.Values.tls.certManager.dnsNames }}
    - {{ quote . }}
    {{- end }}
  {{- with $.Values.tls.certManager.ipAddresses }}
  ipAddresses: {{ toJson . }}
  {{- end }}
{{- end }}
