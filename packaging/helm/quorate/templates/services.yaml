{{- $name := include "quorate.name" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
  {{- with (.Values.service | default dict).annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with (.Values.service | default dict).type }}
  type: {{ . }}
  {{- end }}
  selector: {app: {{ $name }}}
  ports:
    - {name: client, port: 2379}
    {{- if .Values.zookeeper.enabled }}
    - {name: zookeeper, port: 2181}
    {{- end }}
    {{- if .Values.consul.enabled }}
    - {name: consul, port: 8500}
    {{- end }}
    {{- if .Values.consul.dns }}
    - {name: dns, port: 8600, protocol: UDP}
    - {name: dns-tcp, port: 8600, protocol: TCP}
    {{- end }}
---
# Gives each pod a DNS name. Members find each other by these names, so they must resolve before the pods are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-members
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: {{ $name }}}
  ports:
    - {name: peer, port: 2380}
    - {name: client, port: 2379}
{{- range (.Values.service | default dict).aliases }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ quote . }}
  labels:
    {{- include "quorate.labels" $ | nindent 4 }}
spec:
  selector: {app: {{ $name }}}
  ports:
    - {name: client, port: 2379}
{{- end }}
