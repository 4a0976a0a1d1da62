{{- $secret := include "quorate.peerSecret" . }}
{{- /* A tool that only renders the chart would get another key each time. */}}
{{- if and $secret (not (include "quorate.isOnlyRendered" .)) }}
{{- $name := include "quorate.name" . }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace $secret).data }}
{{- if not $data }}
{{- /* The CA's key is discarded, so no other certificate can be issued. Nobody renews this one, so it lasts 100 years. */}}
{{- $ca := genCA (printf "%s-peers" $name) 36500 }}
{{- $hosts := list (printf "*.%s-members" $name) (printf "*.%s-members.%s.svc" $name .Release.Namespace) }}
{{- $cert := genSignedCert (printf "%s-members" $name) nil $hosts 36500 $ca }}
{{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $cert.Cert) "tls.key" (b64enc $cert.Key) }}
{{- end -}}
# Keeps everyone but the members from the peer port, which has no logins.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
data:
  {{- toYaml $data | nindent 2 }}
{{- end }}
