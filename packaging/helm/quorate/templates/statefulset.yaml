{{- $name := include "quorate.name" . }}
{{- $scheme := include "quorate.scheme" . }}
{{- $tls := include "quorate.tlsSecret" . }}
{{- $peerTls := include "quorate.peerSecret" . }}
{{- $witness := .Values.witness | default dict }}
{{- $restores := include "quorate.restore" . }}
{{- $etcd := include "quorate.migrateFrom" . }}
{{- $etcdTls := and (hasPrefix "https" $etcd) (.Values.migrate.tlsSecret | default $tls) }}
{{- $isOnlyRendered := include "quorate.isOnlyRendered" . }}
{{- /* The kubelet and Prometheus have no client certificate, so with TLS they use a plain port. */}}
{{- $probePort := ternary "metrics" "client" (ne $tls "") -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-members
  replicas: {{ .Values.replicas }}
  # Start the pods in parallel: readiness needs a quorum.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    metadata:
      labels:
        {{- include "quorate.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- $annotations := .Values.podAnnotations | default dict }}
      {{- if ne .Values.spread.nodes "preferred" }}
      {{- /* `kubectl describe pod` shows this with the scheduler's reason. Counting the nodes would need cluster-wide rights. */}}
      {{- $trial := ternary "delete the StatefulSet and apply it without its affinity" "uninstall and install with spread.nodes=preferred" (not (empty .Values.standaloneManifest)) }}
      {{- $advice := printf "Each member needs a node of its own. For a trial on fewer nodes, %s." $trial }}
      {{- $annotations = merge (dict "quorate/if-pending" $advice) $annotations }}
      {{- end }}
      {{- with $annotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      terminationGracePeriodSeconds: 60
      {{- include "quorate.pod" . | nindent 6 }}
      affinity:
        {{- include "quorate.affinity" . | nindent 8 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" (eq .Values.spread.zones "required") }}
          labelSelector:
            matchLabels: {app: {{ $name }}}
      {{- if $restores }}
      initContainers:
        - name: restore
          image: {{ include "quorate.jobImage" . }}
          args:
            - quorate
            {{- with .Values.restore.snapshot }}
            - snapshot
            - restore
            - {{ quote . }}
            {{- else }}
            - restore
            - {{ printf "--from=%s" .Values.restore.from | quote }}
            {{- end }}
            - {{ if $isOnlyRendered }}--unless=/restore/state{{ else }}--only-if=/restore/requested{{ end }}
            {{- if and .Values.backup.keySecret (not .Values.restore.allowUnencrypted) }}
            - --backup-key-file=/backup-key/key
            {{- else if and .Values.backup.keySecret .Values.restore.from }}
            - --backup-key-file=/backup-key/key
            - --allow-unencrypted
            {{- end }}
            {{- with include "quorate.restoreAt" . }}
            - --at={{ . }}
            {{- end }}
            {{- with .Values.restore.timeline }}
            - --backup={{ . }}
            {{- end }}
            {{- if include "quorate.choosesBump" . }}
            - --bump-revision=$(BUMP_REVISION)
            - --mark-compacted
            {{- else if .Values.restore.bumpRevision }}
            - --bump-revision={{ int64 .Values.restore.bumpRevision }}
            - --mark-compacted
            {{- else if not (include "quorate.keepsRevision" .) }}
            - --bump-revision=0
            {{- end }}
            {{- include "quorate.memberFlags" . | nindent 12 }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- if include "quorate.choosesBump" . }}
            - name: BUMP_REVISION
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-deployed, key: bumpRevision}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- include "quorate.dataContainer" . | nindent 10 }}
            - {name: restore, mountPath: /restore}
      {{- end }}
      containers:
        - name: quorate
          image: {{ include "quorate.image" . }}
          args:
            - quorate
            {{- with $etcd }}
            - migrate
            - --from={{ . }}
            - --switch-if=/migration/switch
            {{- if $etcdTls }}
            - --cacert=/etcd-tls/ca.crt
            - --cert=/etcd-tls/tls.crt
            - --key=/etcd-tls/tls.key
            {{- end }}
            - --
            {{- else }}
            - serve
            {{- end }}
            {{- include "quorate.memberFlags" . | nindent 12 }}
            - --listen-peer-urls={{ include "quorate.peerScheme" . }}://0.0.0.0:2380
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --advertise-client-urls={{ $scheme }}://$(POD_NAME).{{ $name }}-members.$(POD_NAMESPACE).svc:2379
            {{- if .Values.backup.keySecret }}
            - --backup-key-file=/backup-key/key
            {{- end }}
            {{- if $restores }}
            # A release that was meant to have the backup's data never bootstraps an empty cluster.
            - --initial-cluster-state=existing
            {{- end }}
            {{- if $tls }}
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --cert-file=/tls/tls.crt
            - --key-file=/tls/tls.key
            {{- if .Values.tls.clientCertAuth }}
            - --trusted-ca-file=/tls/ca.crt
            - --client-cert-auth
            {{- end }}
            - --peer-cert-file=/tls/tls.crt
            - --peer-key-file=/tls/tls.key
            - --peer-trusted-ca-file=/tls/ca.crt
            {{- else if $peerTls }}
            - --peer-cert-file=/peer-tls/tls.crt
            - --peer-key-file=/peer-tls/tls.key
            - --peer-trusted-ca-file=/peer-tls/ca.crt
            {{- end }}
          # An older image ignores variables that it does not know, but would reject such flags.
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            {{- if not $restores }}
            # `existing` once the cluster has formed, so that pods that lose all volumes do not bootstrap an empty one.
            - name: ETCD_INITIAL_CLUSTER_STATE
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-formed, key: state, optional: true}
            {{- end }}
            - {name: ETCD_AUTO_REJOIN, value: "true"}
            # Bitnami's etcd chart gives its claims the same names.
            - {name: QUORATE_REFUSE_ETCD_VOLUME, value: "true"}
            - {name: ETCD_REFUSE_EMPTY_START, value: "{{ .Values.backup.refuseEmptyStart }}"}
            {{- if include "quorate.checksPeerNamespace" . }}
            # Peer addresses have no namespace, so the certificate of a release of the same name would be valid for them.
            - {name: ETCD_PEER_CERT_ALLOWED_HOSTNAME, value: "{{ $name }}-0.{{ $name }}-members.$(POD_NAMESPACE).svc"}
            {{- end }}
            {{- with .Values.auth.rootPasswordSecret }}
            # The member enables authentication before it serves.
            - name: QUORATE_ROOT_PASSWORD
              valueFrom:
                secretKeyRef: {name: {{ . }}, key: password}
            {{- end }}
            {{- with .Values.recoverFrom }}
            - {name: ETCD_RECOVER_FROM, value: {{ quote . }}}
            {{- end }}
            {{- with .Values.backup.to }}
            - {name: ETCD_BACKUP_TO, value: {{ quote . }}}
            - {name: ETCD_BACKUP_RETENTION, value: {{ quote $.Values.backup.retention }}}
            {{- end }}
            {{- with $witness.url }}
            - {name: ETCD_INITIAL_WITNESS, value: {{ quote . }}}
            {{- end }}
            {{- with $witness.servers }}
            - {name: ETCD_WITNESS_SERVERS, value: {{ quote . }}}
            {{- end }}
            {{- with $witness.loginSecret }}
            - name: ETCD_WITNESS_USER
              valueFrom:
                secretKeyRef: {name: {{ . }}, key: username}
            - {name: ETCD_WITNESS_PASSWORD_FILE, value: /witness-login/password}
            {{- end }}
            {{- if $witness.tlsSecret }}
            - {name: ETCD_WITNESS_TRUSTED_CA_FILE, value: /witness-tls/ca.crt}
            {{- end }}
            {{- if $witness.clientCert }}
            - {name: ETCD_WITNESS_CERT_FILE, value: /witness-tls/tls.crt}
            - {name: ETCD_WITNESS_KEY_FILE, value: /witness-tls/tls.key}
            {{- end }}
            {{- if .Values.zookeeper.enabled }}
            - {name: ETCD_LISTEN_ZOOKEEPER_URLS, value: "{{ if $tls }}tls{{ else }}tcp{{ end }}://0.0.0.0:2181"}
            {{- end }}
            {{- if .Values.zookeeper.anonymous }}
            - {name: ETCD_ZOOKEEPER_REQUIRE_AUTH, value: "false"}
            {{- end }}
            {{- if .Values.consul.enabled }}
            - {name: ETCD_LISTEN_CONSUL_URLS, value: "{{ $scheme }}://0.0.0.0:8500"}
            {{- end }}
            {{- if .Values.consul.dns }}
            - {name: ETCD_LISTEN_CONSUL_DNS, value: "0.0.0.0:8600"}
            {{- end }}
            {{- if .Values.consul.dnsAnonymous }}
            - {name: ETCD_CONSUL_DNS_ANONYMOUS, value: "true"}
            {{- end }}
            {{- with .Values.consul.checkNetworks }}
            - {name: ETCD_CONSUL_CHECK_NETWORKS, value: {{ join "," . | quote }}}
            {{- end }}
            {{- if and $etcd .Values.auth.rootPasswordSecret }}
            - {name: ETCDCTL_USER, value: root}
            - name: ETCDCTL_PASSWORD
              valueFrom:
                secretKeyRef: {name: {{ .Values.auth.rootPasswordSecret }}, key: password}
            {{- end }}
            {{- if $tls }}
            # For `kubectl exec`.
            - {name: ETCDCTL_ENDPOINTS, value: "https://$(POD_NAME).{{ $name }}-members.$(POD_NAMESPACE).svc:2379"}
            {{- include "quorate.clientTlsEnv" . | nindent 12 }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            {{- if $tls }}
            - {name: metrics, containerPort: 2381}
            {{- end }}
            {{- if .Values.zookeeper.enabled }}
            - {name: zookeeper, containerPort: 2181}
            {{- end }}
            {{- if .Values.consul.enabled }}
            - {name: consul, containerPort: 8500}
            {{- end }}
            {{- if .Values.consul.dns }}
            - {name: dns, containerPort: 8600, protocol: UDP}
            - {name: dns-tcp, containerPort: 8600, protocol: TCP}
            {{- end }}
          {{- if $etcd }}
          # The client port leads to etcd. This one opens when the copy is complete.
          readinessProbe:
            tcpSocket: {port: peer}
            periodSeconds: 5
          {{- else }}
          # A member without a quorum is not ready, but must keep running: the others need it.
          startupProbe:
            httpGet: {path: /livez, port: {{ $probePort }}}
            periodSeconds: 5
            failureThreshold: 720
          livenessProbe:
            httpGet: {path: /livez, port: {{ $probePort }}}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: {{ $probePort }}}
            periodSeconds: 5
            timeoutSeconds: 10
          {{- end }}
          {{- include "quorate.dataContainer" . | nindent 10 }}
            {{- if $etcd }}
            - {name: migration, mountPath: /migration, readOnly: true}
            {{- end }}
            {{- if $etcdTls }}
            - {name: etcd-tls, mountPath: /etcd-tls, readOnly: true}
            {{- end }}
            {{- if $tls }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- else if $peerTls }}
            - {name: peer-tls, mountPath: /peer-tls, readOnly: true}
            {{- end }}
            {{- range $kind, $secret := dict "login" $witness.loginSecret "tls" $witness.tlsSecret }}
            {{- if $secret }}
            - {name: witness-{{ $kind }}, mountPath: /witness-{{ $kind }}, readOnly: true}
            {{- end }}
            {{- end }}
      volumes:
        # `quorate backup verify` restores a copy of the store here. The server does not use it.
        - name: tmp
          emptyDir: {}
        {{- with $tls }}
        - name: tls
          secret: {secretName: {{ . }}, defaultMode: 288} # 0440
        {{- end }}
        {{- with $peerTls }}
        - name: peer-tls
          secret: {secretName: {{ . }}, defaultMode: 288}
        {{- end }}
        {{- range $kind, $secret := dict "login" $witness.loginSecret "tls" $witness.tlsSecret }}
        {{- if $secret }}
        - name: witness-{{ $kind }}
          secret: {secretName: {{ $secret }}, defaultMode: 288}
        {{- end }}
        {{- end }}
        {{- with .Values.backup.existingClaim }}
        - name: backup
          persistentVolumeClaim: {claimName: {{ . }}}
        {{- end }}
        {{- with .Values.backup.keySecret }}
        - name: backup-key
          secret: {secretName: {{ . }}, defaultMode: 288}
        {{- end }}
        {{- if and $restores $isOnlyRendered }}
        - name: restore
          configMap: {name: {{ $name }}-formed}
        {{- else if $restores }}
        - name: restore
          configMap: {name: {{ $name }}-restore, optional: true}
        {{- end }}
        {{- if $etcd }}
        - name: migration
          configMap: {name: {{ $name }}-migration}
        {{- end }}
        {{- with $etcdTls }}
        - name: etcd-tls
          secret: {secretName: {{ . }}, defaultMode: 288}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with include "quorate.storageClass" . }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
