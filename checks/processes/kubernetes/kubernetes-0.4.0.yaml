# A cluster of three members in Kubernetes. Clients in its namespace connect to http://quorate:2379.
#
# Generated from the Helm chart by packaging/helm/manifest. See docs/operations/kubernetes.md.
---
# Draining nodes evicts one member at a time, so that the quorum remains.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
  labels:
    app: quorate
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: "quorate"
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: quorate}
---
apiVersion: v1
kind: Service
metadata:
  name: quorate
  labels:
    app: quorate
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: "quorate"
spec:
  type: ClusterIP
  selector: {app: quorate}
  ports:
    - {name: client, port: 2379}
---
# Gives each pod a DNS name. Members find each other by these names, so they must resolve before the pods are ready.
apiVersion: v1
kind: Service
metadata:
  name: quorate-members
  labels:
    app: quorate
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: "quorate"
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: quorate}
  ports:
    - {name: peer, port: 2380}
    - {name: client, port: 2379}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  labels:
    app: quorate
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: "quorate"
spec:
  serviceName: quorate-members
  replicas: 3
  # Start the pods in parallel: readiness needs a quorum.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: quorate}
  template:
    metadata:
      labels:
        app: quorate
        app.kubernetes.io/name: quorate
        app.kubernetes.io/instance: "quorate"
    spec:
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: quorate}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: quorate}
      containers:
        - name: quorate
          image: quorate
          args:
            - quorate
            - serve
            - --name=$(POD_NAME)
            - --data-dir=/data/quorate
            - --initial-advertise-peer-urls=http://$(POD_NAME).quorate-members:2380
            - --initial-cluster=quorate-0=http://quorate-0.quorate-members:2380,quorate-1=http://quorate-1.quorate-members:2380,quorate-2=http://quorate-2.quorate-members:2380
            - --initial-cluster-token=quorate
            - --listen-peer-urls=http://0.0.0.0:2380
            - --listen-client-urls=http://0.0.0.0:2379
            - --advertise-client-urls=http://$(POD_NAME).quorate-members.$(POD_NAMESPACE).svc:2379
          # An older image ignores variables that it does not know, but would reject such flags.
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            # `existing` once the cluster has formed, so that pods that lose all volumes do not bootstrap an empty one.
            - name: ETCD_INITIAL_CLUSTER_STATE
              valueFrom:
                configMapKeyRef: {name: quorate-formed, key: state, optional: true}
            - {name: ETCD_AUTO_REJOIN, value: "true"}
            # Bitnami's etcd chart gives its claims the same names.
            - {name: QUORATE_REFUSE_ETCD_VOLUME, value: "true"}
            - {name: ETCD_REFUSE_EMPTY_START, value: "true"}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
          # A member without a quorum is not ready, but must keep running: the others need it.
          startupProbe:
            httpGet: {path: /livez, port: client}
            periodSeconds: 5
            failureThreshold: 720
          livenessProbe:
            httpGet: {path: /livez, port: client}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: client}
            periodSeconds: 5
            timeoutSeconds: 10
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests:
              cpu: 250m
              memory: 256Mi
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
      volumes:
        # `quorate backup verify` restores a copy of the store here. The server does not use it.
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
