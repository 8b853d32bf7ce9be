# Generated from deploy/helm by "make generate". DO NOT EDIT.
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: duramen
  namespace: "duramen"
  labels:
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: "duramen"
      app.kubernetes.io/instance: "duramen"
      duramen/server: "true"
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: "duramen"
              app.kubernetes.io/instance: "duramen"
    - ports: [{port: 9009}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: duramen-distributor
  namespace: "duramen"
  labels:
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: "duramen"
      app.kubernetes.io/instance: "duramen"
      duramen/server: "true"
      app.kubernetes.io/component: distributor
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: duramen-ingester
  namespace: "duramen"
  labels:
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: "duramen"
      app.kubernetes.io/instance: "duramen"
      duramen/server: "true"
      app.kubernetes.io/component: ingester
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: duramen-querier
  namespace: "duramen"
  labels:
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: "duramen"
      app.kubernetes.io/instance: "duramen"
      duramen/server: "true"
      app.kubernetes.io/component: querier
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: duramen-store-gateway
  namespace: "duramen"
  labels:
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: "duramen"
      app.kubernetes.io/instance: "duramen"
      duramen/server: "true"
      app.kubernetes.io/component: store-gateway
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: duramen-ruler
  namespace: "duramen"
  labels:
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: "duramen"
      app.kubernetes.io/instance: "duramen"
      duramen/server: "true"
      app.kubernetes.io/component: ruler
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: duramen
  namespace: "duramen"
  labels:
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
automountServiceAccountToken: false
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: duramen-overrides
  namespace: "duramen"
  labels:
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
data:
  overrides.yaml: |
    overrides: {}
---
apiVersion: v1
kind: Service
metadata:
  name: duramen-compactor
  namespace: "duramen"
  labels:
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: "duramen"
    app.kubernetes.io/instance: "duramen"
    duramen/server: "true"
    app.kubernetes.io/component: compactor
  ports:
    - name: http
      port: 9009
      targetPort: http
---
apiVersion: v1
kind: Service
metadata:
  name: duramen-read
  namespace: "duramen"
  labels:
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
  annotations:
    service.kubernetes.io/topology-mode: Auto
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: "duramen"
    app.kubernetes.io/instance: "duramen"
    duramen/server: "true"
    app.kubernetes.io/component: querier
  ports:
    - name: http
      port: 9009
      targetPort: http
---
apiVersion: v1
kind: Service
metadata:
  name: duramen-ruler
  namespace: "duramen"
  labels:
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: "duramen"
    app.kubernetes.io/instance: "duramen"
    duramen/server: "true"
    app.kubernetes.io/component: ruler
  ports:
    - name: http
      port: 9009
      targetPort: http
---
apiVersion: v1
kind: Service
metadata:
  name: duramen-write
  namespace: "duramen"
  labels:
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
  annotations:
    service.kubernetes.io/topology-mode: Auto
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: "duramen"
    app.kubernetes.io/instance: "duramen"
    duramen/server: "true"
    app.kubernetes.io/component: distributor
  ports:
    - name: http
      port: 9009
      targetPort: http
    # The HTTP port also serves gRPC. Proxies need a separate port to choose the protocol.
    - {name: grpc-otlp, port: 4317, targetPort: http, appProtocol: kubernetes.io/h2c}
---
# Members find each other through this Service. It includes pods that are not ready, because a pod must
# join the ring before it becomes ready.
apiVersion: v1
kind: Service
metadata:
  name: duramen-members
  namespace: "duramen"
  labels:
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: "duramen"
    app.kubernetes.io/instance: "duramen"
    duramen/server: "true"
  ports:
    - {name: http, port: 9009}
    - {name: tcp-grpc, port: 9095}
    - {name: tcp-gossip, port: 7946}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: duramen-distributor
  namespace: "duramen"
  labels:
    app.kubernetes.io/component: distributor
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
    duramen/server: "true"
spec:
  replicas: 3
  selector:
    matchLabels:
      app.kubernetes.io/name: "duramen"
      app.kubernetes.io/instance: "duramen"
      duramen/server: "true"
      app.kubernetes.io/component: distributor
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 25%}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: distributor
        app.kubernetes.io/instance: duramen
        app.kubernetes.io/name: duramen
        duramen/chart: duramen
        duramen/server: "true"
      annotations:
        duramen/config: |
          bucket:
            backend: s3
          server:
            shutdown_delay: 5s
        kubectl.kubernetes.io/default-container: duramen
    spec:
      serviceAccountName: "duramen"
      automountServiceAccountToken: false
      enableServiceLinks: false # The injected DURAMEN_* variables would be read as settings.
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 150
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: distributor
              app.kubernetes.io/instance: duramen
              app.kubernetes.io/name: duramen
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: distributor
              app.kubernetes.io/instance: duramen
              app.kubernetes.io/name: duramen
          maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
      containers:
        - name: duramen
          image: "duramen:0.4.0-dev"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          args:
            - -target=distributor
            - -config.file=/etc/duramen/config/duramen.yaml
            - -limits.overrides-file=/etc/duramen/overrides/overrides.yaml
            - -auth.credentials-file=/etc/duramen/auth/credentials.yaml
            - -data-dir=/data
            - -server.http-listen-address=:9009
            - -server.grpc-listen-address=:9095
            - -memberlist.bind-address=:7946
            - -memberlist.advertise-address=$(POD_IP)
            - -memberlist.join=duramen-members.duramen.svc:7946
            - -memberlist.cluster-label=duramen.duramen
            - -ring.instance-id=$(POD_NAME)
            - -ring.instance-addr=$(POD_IP)
            - -ring.failure-domain=node
          envFrom:
            - secretRef: {name: "duramen-bucket"}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: CLUSTER_KEY_0
              valueFrom: {secretKeyRef: {name: "duramen-key", key: key}}
            - name: DURAMEN_MEMBERLIST_ENCRYPTION_KEYS
              value: "$(CLUSTER_KEY_0)"
          ports:
            - {name: http, containerPort: 9009}
            - {name: grpc, containerPort: 9095}
            - {name: gossip, containerPort: 7946}
          # There is no liveness probe, because a restart repairs none of the problems that it could detect.
          readinessProbe:
            httpGet: {path: "/ready?for=eviction", port: http}
            periodSeconds: 3
            timeoutSeconds: 3
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 250m
              memory: 1Gi
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/duramen/config, readOnly: true}
            - {name: overrides, mountPath: /etc/duramen/overrides, readOnly: true}
            - {name: auth, mountPath: /etc/duramen/auth, readOnly: true}
      volumes:
        - {name: data, emptyDir: {}}
        - {name: overrides, configMap: {name: duramen-overrides}}
        - name: auth
          secret:
            secretName: "duramen-tokens"
            items: [{key: credentials.yaml, path: credentials.yaml}]
        - {name: tmp, emptyDir: {}}
        - name: config
          downwardAPI:
            items:
              - {path: duramen.yaml, fieldRef: {fieldPath: "metadata.annotations['duramen/config']"}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: duramen-querier-a
  namespace: "duramen"
  labels:
    app.kubernetes.io/component: querier
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
    duramen/server: "true"
    duramen/zone: a
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: "duramen"
      app.kubernetes.io/instance: "duramen"
      duramen/server: "true"
      app.kubernetes.io/component: querier
      duramen/zone: "a"
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 25%}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: querier
        app.kubernetes.io/instance: duramen
        app.kubernetes.io/name: duramen
        duramen/chart: duramen
        duramen/server: "true"
        duramen/zone: a
      annotations:
        duramen/config: |
          bucket:
            backend: s3
          server:
            shutdown_delay: 5s
        kubectl.kubernetes.io/default-container: duramen
    spec:
      serviceAccountName: "duramen"
      automountServiceAccountToken: false
      enableServiceLinks: false # The injected DURAMEN_* variables would be read as settings.
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 150
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: querier
              app.kubernetes.io/instance: duramen
              app.kubernetes.io/name: duramen
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: querier
              app.kubernetes.io/instance: duramen
              app.kubernetes.io/name: duramen
          maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
      containers:
        - name: duramen
          image: "duramen:0.4.0-dev"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          args:
            - -target=querier
            - -config.file=/etc/duramen/config/duramen.yaml
            - -limits.overrides-file=/etc/duramen/overrides/overrides.yaml
            - -auth.credentials-file=/etc/duramen/auth/credentials.yaml
            - -data-dir=/data
            - -server.http-listen-address=:9009
            - -server.grpc-listen-address=:9095
            - -memberlist.bind-address=:7946
            - -memberlist.advertise-address=$(POD_IP)
            - -memberlist.join=duramen-members.duramen.svc:7946
            - -memberlist.cluster-label=duramen.duramen
            - -ring.instance-id=$(POD_NAME)
            - -ring.instance-addr=$(POD_IP)
            - -ring.failure-domain=node
            - -ring.instance-zone=a
          envFrom:
            - secretRef: {name: "duramen-bucket"}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: CLUSTER_KEY_0
              valueFrom: {secretKeyRef: {name: "duramen-key", key: key}}
            - name: DURAMEN_MEMBERLIST_ENCRYPTION_KEYS
              value: "$(CLUSTER_KEY_0)"
          ports:
            - {name: http, containerPort: 9009}
            - {name: grpc, containerPort: 9095}
            - {name: gossip, containerPort: 7946}
          # There is no liveness probe, because a restart repairs none of the problems that it could detect.
          readinessProbe:
            httpGet: {path: "/ready?for=eviction", port: http}
            periodSeconds: 3
            timeoutSeconds: 3
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 250m
              memory: 2Gi
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/duramen/config, readOnly: true}
            - {name: overrides, mountPath: /etc/duramen/overrides, readOnly: true}
            - {name: auth, mountPath: /etc/duramen/auth, readOnly: true}
      volumes:
        - {name: data, emptyDir: {}}
        - {name: overrides, configMap: {name: duramen-overrides}}
        - name: auth
          secret:
            secretName: "duramen-tokens"
            items: [{key: credentials.yaml, path: credentials.yaml}]
        - {name: tmp, emptyDir: {}}
        - name: config
          downwardAPI:
            items:
              - {path: duramen.yaml, fieldRef: {fieldPath: "metadata.annotations['duramen/config']"}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: duramen-querier-b
  namespace: "duramen"
  labels:
    app.kubernetes.io/component: querier
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
    duramen/server: "true"
    duramen/zone: b
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: "duramen"
      app.kubernetes.io/instance: "duramen"
      duramen/server: "true"
      app.kubernetes.io/component: querier
      duramen/zone: "b"
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 25%}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: querier
        app.kubernetes.io/instance: duramen
        app.kubernetes.io/name: duramen
        duramen/chart: duramen
        duramen/server: "true"
        duramen/zone: b
      annotations:
        duramen/config: |
          bucket:
            backend: s3
          server:
            shutdown_delay: 5s
        kubectl.kubernetes.io/default-container: duramen
    spec:
      serviceAccountName: "duramen"
      automountServiceAccountToken: false
      enableServiceLinks: false # The injected DURAMEN_* variables would be read as settings.
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 150
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: querier
              app.kubernetes.io/instance: duramen
              app.kubernetes.io/name: duramen
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: querier
              app.kubernetes.io/instance: duramen
              app.kubernetes.io/name: duramen
          maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
      containers:
        - name: duramen
          image: "duramen:0.4.0-dev"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          args:
            - -target=querier
            - -config.file=/etc/duramen/config/duramen.yaml
            - -limits.overrides-file=/etc/duramen/overrides/overrides.yaml
            - -auth.credentials-file=/etc/duramen/auth/credentials.yaml
            - -data-dir=/data
            - -server.http-listen-address=:9009
            - -server.grpc-listen-address=:9095
            - -memberlist.bind-address=:7946
            - -memberlist.advertise-address=$(POD_IP)
            - -memberlist.join=duramen-members.duramen.svc:7946
            - -memberlist.cluster-label=duramen.duramen
            - -ring.instance-id=$(POD_NAME)
            - -ring.instance-addr=$(POD_IP)
            - -ring.failure-domain=node
            - -ring.instance-zone=b
          envFrom:
            - secretRef: {name: "duramen-bucket"}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: CLUSTER_KEY_0
              valueFrom: {secretKeyRef: {name: "duramen-key", key: key}}
            - name: DURAMEN_MEMBERLIST_ENCRYPTION_KEYS
              value: "$(CLUSTER_KEY_0)"
          ports:
            - {name: http, containerPort: 9009}
            - {name: grpc, containerPort: 9095}
            - {name: gossip, containerPort: 7946}
          # There is no liveness probe, because a restart repairs none of the problems that it could detect.
          readinessProbe:
            httpGet: {path: "/ready?for=eviction", port: http}
            periodSeconds: 3
            timeoutSeconds: 3
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 250m
              memory: 2Gi
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/duramen/config, readOnly: true}
            - {name: overrides, mountPath: /etc/duramen/overrides, readOnly: true}
            - {name: auth, mountPath: /etc/duramen/auth, readOnly: true}
      volumes:
        - {name: data, emptyDir: {}}
        - {name: overrides, configMap: {name: duramen-overrides}}
        - name: auth
          secret:
            secretName: "duramen-tokens"
            items: [{key: credentials.yaml, path: credentials.yaml}]
        - {name: tmp, emptyDir: {}}
        - name: config
          downwardAPI:
            items:
              - {path: duramen.yaml, fieldRef: {fieldPath: "metadata.annotations['duramen/config']"}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: duramen-querier-c
  namespace: "duramen"
  labels:
    app.kubernetes.io/component: querier
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
    duramen/server: "true"
    duramen/zone: c
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: "duramen"
      app.kubernetes.io/instance: "duramen"
      duramen/server: "true"
      app.kubernetes.io/component: querier
      duramen/zone: "c"
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 25%}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: querier
        app.kubernetes.io/instance: duramen
        app.kubernetes.io/name: duramen
        duramen/chart: duramen
        duramen/server: "true"
        duramen/zone: c
      annotations:
        duramen/config: |
          bucket:
            backend: s3
          server:
            shutdown_delay: 5s
        kubectl.kubernetes.io/default-container: duramen
    spec:
      serviceAccountName: "duramen"
      automountServiceAccountToken: false
      enableServiceLinks: false # The injected DURAMEN_* variables would be read as settings.
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 150
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: querier
              app.kubernetes.io/instance: duramen
              app.kubernetes.io/name: duramen
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: querier
              app.kubernetes.io/instance: duramen
              app.kubernetes.io/name: duramen
          maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
      containers:
        - name: duramen
          image: "duramen:0.4.0-dev"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          args:
            - -target=querier
            - -config.file=/etc/duramen/config/duramen.yaml
            - -limits.overrides-file=/etc/duramen/overrides/overrides.yaml
            - -auth.credentials-file=/etc/duramen/auth/credentials.yaml
            - -data-dir=/data
            - -server.http-listen-address=:9009
            - -server.grpc-listen-address=:9095
            - -memberlist.bind-address=:7946
            - -memberlist.advertise-address=$(POD_IP)
            - -memberlist.join=duramen-members.duramen.svc:7946
            - -memberlist.cluster-label=duramen.duramen
            - -ring.instance-id=$(POD_NAME)
            - -ring.instance-addr=$(POD_IP)
            - -ring.failure-domain=node
            - -ring.instance-zone=c
          envFrom:
            - secretRef: {name: "duramen-bucket"}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: CLUSTER_KEY_0
              valueFrom: {secretKeyRef: {name: "duramen-key", key: key}}
            - name: DURAMEN_MEMBERLIST_ENCRYPTION_KEYS
              value: "$(CLUSTER_KEY_0)"
          ports:
            - {name: http, containerPort: 9009}
            - {name: grpc, containerPort: 9095}
            - {name: gossip, containerPort: 7946}
          # There is no liveness probe, because a restart repairs none of the problems that it could detect.
          readinessProbe:
            httpGet: {path: "/ready?for=eviction", port: http}
            periodSeconds: 3
            timeoutSeconds: 3
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 250m
              memory: 2Gi
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/duramen/config, readOnly: true}
            - {name: overrides, mountPath: /etc/duramen/overrides, readOnly: true}
            - {name: auth, mountPath: /etc/duramen/auth, readOnly: true}
      volumes:
        - {name: data, emptyDir: {}}
        - {name: overrides, configMap: {name: duramen-overrides}}
        - name: auth
          secret:
            secretName: "duramen-tokens"
            items: [{key: credentials.yaml, path: credentials.yaml}]
        - {name: tmp, emptyDir: {}}
        - name: config
          downwardAPI:
            items:
              - {path: duramen.yaml, fieldRef: {fieldPath: "metadata.annotations['duramen/config']"}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: duramen-compactor
  namespace: "duramen"
  labels:
    app.kubernetes.io/component: compactor
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
    duramen/server: "true"
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: "duramen"
      app.kubernetes.io/instance: "duramen"
      duramen/server: "true"
      app.kubernetes.io/component: compactor
  serviceName: duramen-members
  podManagementPolicy: Parallel
  updateStrategy: {type: OnDelete} # "duramenctl rollout restart" replaces the pods.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 20Gi}}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: compactor
        app.kubernetes.io/instance: duramen
        app.kubernetes.io/name: duramen
        duramen/chart: duramen
        duramen/server: "true"
      annotations:
        duramen/config: |
          bucket:
            backend: s3
          server:
            shutdown_delay: 5s
        kubectl.kubernetes.io/default-container: duramen
    spec:
      serviceAccountName: "duramen"
      automountServiceAccountToken: false
      enableServiceLinks: false # The injected DURAMEN_* variables would be read as settings.
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 150
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: compactor
              app.kubernetes.io/instance: duramen
              app.kubernetes.io/name: duramen
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: compactor
              app.kubernetes.io/instance: duramen
              app.kubernetes.io/name: duramen
          maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
      containers:
        - name: duramen
          image: "duramen:0.4.0-dev"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          args:
            - -target=compactor
            - -config.file=/etc/duramen/config/duramen.yaml
            - -limits.overrides-file=/etc/duramen/overrides/overrides.yaml
            - -auth.credentials-file=/etc/duramen/auth/credentials.yaml
            - -data-dir=/data
            - -server.http-listen-address=:9009
            - -server.grpc-listen-address=:9095
            - -memberlist.bind-address=:7946
            - -memberlist.advertise-address=$(POD_IP)
            - -memberlist.join=duramen-members.duramen.svc:7946
            - -memberlist.cluster-label=duramen.duramen
            - -ring.instance-id=$(POD_NAME)
            - -ring.instance-addr=$(POD_IP)
            - -ring.failure-domain=node
          envFrom:
            - secretRef: {name: "duramen-bucket"}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: CLUSTER_KEY_0
              valueFrom: {secretKeyRef: {name: "duramen-key", key: key}}
            - name: DURAMEN_MEMBERLIST_ENCRYPTION_KEYS
              value: "$(CLUSTER_KEY_0)"
          ports:
            - {name: http, containerPort: 9009}
            - {name: grpc, containerPort: 9095}
            - {name: gossip, containerPort: 7946}
          # There is no liveness probe, because a restart repairs none of the problems that it could detect.
          readinessProbe:
            httpGet: {path: "/ready?for=eviction", port: http}
            periodSeconds: 3
            timeoutSeconds: 3
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 250m
              memory: 2Gi
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/duramen/config, readOnly: true}
            - {name: overrides, mountPath: /etc/duramen/overrides, readOnly: true}
            - {name: auth, mountPath: /etc/duramen/auth, readOnly: true}
      volumes:
        - {name: overrides, configMap: {name: duramen-overrides}}
        - name: auth
          secret:
            secretName: "duramen-tokens"
            items: [{key: credentials.yaml, path: credentials.yaml}]
        - {name: tmp, emptyDir: {}}
        - name: config
          downwardAPI:
            items:
              - {path: duramen.yaml, fieldRef: {fieldPath: "metadata.annotations['duramen/config']"}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: duramen-ruler
  namespace: "duramen"
  labels:
    app.kubernetes.io/component: ruler
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
    duramen/server: "true"
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: "duramen"
      app.kubernetes.io/instance: "duramen"
      duramen/server: "true"
      app.kubernetes.io/component: ruler
  serviceName: duramen-members
  podManagementPolicy: Parallel
  updateStrategy: {type: OnDelete} # "duramenctl rollout restart" replaces the pods.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: ruler
        app.kubernetes.io/instance: duramen
        app.kubernetes.io/name: duramen
        duramen/chart: duramen
        duramen/server: "true"
      annotations:
        duramen/config: |
          bucket:
            backend: s3
          server:
            shutdown_delay: 5s
        kubectl.kubernetes.io/default-container: duramen
    spec:
      serviceAccountName: "duramen"
      automountServiceAccountToken: false
      enableServiceLinks: false # The injected DURAMEN_* variables would be read as settings.
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 150
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: ruler
              app.kubernetes.io/instance: duramen
              app.kubernetes.io/name: duramen
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: ruler
              app.kubernetes.io/instance: duramen
              app.kubernetes.io/name: duramen
          maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
      containers:
        - name: duramen
          image: "duramen:0.4.0-dev"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          args:
            - -target=ruler
            - -config.file=/etc/duramen/config/duramen.yaml
            - -limits.overrides-file=/etc/duramen/overrides/overrides.yaml
            - -auth.credentials-file=/etc/duramen/auth/credentials.yaml
            - -data-dir=/data
            - -server.http-listen-address=:9009
            - -server.grpc-listen-address=:9095
            - -memberlist.bind-address=:7946
            - -memberlist.advertise-address=$(POD_IP)
            - -memberlist.join=duramen-members.duramen.svc:7946
            - -memberlist.cluster-label=duramen.duramen
            - -ring.instance-id=$(POD_NAME)
            - -ring.instance-addr=$(POD_IP)
            - -ring.failure-domain=node
          envFrom:
            - secretRef: {name: "duramen-bucket"}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: CLUSTER_KEY_0
              valueFrom: {secretKeyRef: {name: "duramen-key", key: key}}
            - name: DURAMEN_MEMBERLIST_ENCRYPTION_KEYS
              value: "$(CLUSTER_KEY_0)"
          ports:
            - {name: http, containerPort: 9009}
            - {name: grpc, containerPort: 9095}
            - {name: gossip, containerPort: 7946}
          # There is no liveness probe, because a restart repairs none of the problems that it could detect.
          readinessProbe:
            httpGet: {path: "/ready?for=eviction", port: http}
            periodSeconds: 3
            timeoutSeconds: 3
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 100m
              memory: 1Gi
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/duramen/config, readOnly: true}
            - {name: overrides, mountPath: /etc/duramen/overrides, readOnly: true}
            - {name: auth, mountPath: /etc/duramen/auth, readOnly: true}
      volumes:
        - {name: overrides, configMap: {name: duramen-overrides}}
        - name: auth
          secret:
            secretName: "duramen-tokens"
            items: [{key: credentials.yaml, path: credentials.yaml}]
        - {name: tmp, emptyDir: {}}
        - name: config
          downwardAPI:
            items:
              - {path: duramen.yaml, fieldRef: {fieldPath: "metadata.annotations['duramen/config']"}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: duramen-store-gateway
  namespace: "duramen"
  labels:
    app.kubernetes.io/component: store-gateway
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
    duramen/server: "true"
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: "duramen"
      app.kubernetes.io/instance: "duramen"
      duramen/server: "true"
      app.kubernetes.io/component: store-gateway
  serviceName: duramen-members
  podManagementPolicy: Parallel
  updateStrategy: {type: OnDelete} # "duramenctl rollout restart" replaces the pods.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 20Gi}}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: store-gateway
        app.kubernetes.io/instance: duramen
        app.kubernetes.io/name: duramen
        duramen/chart: duramen
        duramen/server: "true"
      annotations:
        duramen/config: |
          bucket:
            backend: s3
          server:
            shutdown_delay: 5s
        kubectl.kubernetes.io/default-container: duramen
    spec:
      serviceAccountName: "duramen"
      automountServiceAccountToken: false
      enableServiceLinks: false # The injected DURAMEN_* variables would be read as settings.
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 150
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: store-gateway
              app.kubernetes.io/instance: duramen
              app.kubernetes.io/name: duramen
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: store-gateway
              app.kubernetes.io/instance: duramen
              app.kubernetes.io/name: duramen
          maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
      containers:
        - name: duramen
          image: "duramen:0.4.0-dev"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          args:
            - -target=store-gateway
            - -config.file=/etc/duramen/config/duramen.yaml
            - -limits.overrides-file=/etc/duramen/overrides/overrides.yaml
            - -auth.credentials-file=/etc/duramen/auth/credentials.yaml
            - -data-dir=/data
            - -server.http-listen-address=:9009
            - -server.grpc-listen-address=:9095
            - -memberlist.bind-address=:7946
            - -memberlist.advertise-address=$(POD_IP)
            - -memberlist.join=duramen-members.duramen.svc:7946
            - -memberlist.cluster-label=duramen.duramen
            - -ring.instance-id=$(POD_NAME)
            - -ring.instance-addr=$(POD_IP)
            - -ring.failure-domain=node
          envFrom:
            - secretRef: {name: "duramen-bucket"}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: CLUSTER_KEY_0
              valueFrom: {secretKeyRef: {name: "duramen-key", key: key}}
            - name: DURAMEN_MEMBERLIST_ENCRYPTION_KEYS
              value: "$(CLUSTER_KEY_0)"
          ports:
            - {name: http, containerPort: 9009}
            - {name: grpc, containerPort: 9095}
            - {name: gossip, containerPort: 7946}
          # There is no liveness probe, because a restart repairs none of the problems that it could detect.
          readinessProbe:
            httpGet: {path: "/ready?for=eviction", port: http}
            periodSeconds: 3
            timeoutSeconds: 3
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 250m
              memory: 2Gi
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/duramen/config, readOnly: true}
            - {name: overrides, mountPath: /etc/duramen/overrides, readOnly: true}
            - {name: auth, mountPath: /etc/duramen/auth, readOnly: true}
      volumes:
        - {name: overrides, configMap: {name: duramen-overrides}}
        - name: auth
          secret:
            secretName: "duramen-tokens"
            items: [{key: credentials.yaml, path: credentials.yaml}]
        - {name: tmp, emptyDir: {}}
        - name: config
          downwardAPI:
            items:
              - {path: duramen.yaml, fieldRef: {fieldPath: "metadata.annotations['duramen/config']"}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: duramen-ingester-a
  namespace: "duramen"
  labels:
    app.kubernetes.io/component: ingester
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
    duramen/ingester: "true"
    duramen/server: "true"
    duramen/zone: a
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: "duramen"
      app.kubernetes.io/instance: "duramen"
      duramen/server: "true"
      app.kubernetes.io/component: ingester
      duramen/ingester: "true"
      duramen/zone: "a"
  serviceName: duramen-members
  podManagementPolicy: Parallel
  updateStrategy: {type: OnDelete} # "duramenctl rollout restart" replaces the pods.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 50Gi}}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: ingester
        app.kubernetes.io/instance: duramen
        app.kubernetes.io/name: duramen
        duramen/chart: duramen
        duramen/ingester: "true"
        duramen/server: "true"
        duramen/zone: a
      annotations:
        duramen/config: |
          bucket:
            backend: s3
          server:
            shutdown_delay: 5s
        kubectl.kubernetes.io/default-container: duramen
    spec:
      serviceAccountName: "duramen"
      automountServiceAccountToken: false
      enableServiceLinks: false # The injected DURAMEN_* variables would be read as settings.
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/instance: duramen
                  app.kubernetes.io/name: duramen
                  duramen/ingester: "true"
                  duramen/server: "true"
                  duramen/zone: a
              topologyKey: topology.kubernetes.io/zone
            weight: 100
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchExpressions:
                - key: duramen/zone
                  operator: NotIn
                  values:
                  - a
                matchLabels:
                  app.kubernetes.io/instance: duramen
                  app.kubernetes.io/name: duramen
                  duramen/ingester: "true"
                  duramen/server: "true"
              topologyKey: topology.kubernetes.io/zone
            weight: 100
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchExpressions:
              - key: duramen/zone
                operator: NotIn
                values:
                - a
              matchLabels:
                app.kubernetes.io/instance: duramen
                app.kubernetes.io/name: duramen
                duramen/ingester: "true"
                duramen/server: "true"
            topologyKey: kubernetes.io/hostname
      terminationGracePeriodSeconds: 1200
      containers:
        - name: duramen
          image: "duramen:0.4.0-dev"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          args:
            - -target=ingester
            - -config.file=/etc/duramen/config/duramen.yaml
            - -limits.overrides-file=/etc/duramen/overrides/overrides.yaml
            - -auth.credentials-file=/etc/duramen/auth/credentials.yaml
            - -data-dir=/data
            - -server.http-listen-address=:9009
            - -server.grpc-listen-address=:9095
            - -memberlist.bind-address=:7946
            - -memberlist.advertise-address=$(POD_IP)
            - -memberlist.join=duramen-members.duramen.svc:7946
            - -memberlist.cluster-label=duramen.duramen
            - -ring.instance-id=$(POD_NAME)
            - -ring.instance-addr=$(POD_IP)
            - -ring.failure-domain=node
            - -ring.instance-zone=a
          envFrom:
            - secretRef: {name: "duramen-bucket"}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: CLUSTER_KEY_0
              valueFrom: {secretKeyRef: {name: "duramen-key", key: key}}
            - name: DURAMEN_MEMBERLIST_ENCRYPTION_KEYS
              value: "$(CLUSTER_KEY_0)"
          ports:
            - {name: http, containerPort: 9009}
            - {name: grpc, containerPort: 9095}
            - {name: gossip, containerPort: 7946}
          # There is no liveness probe, because a restart repairs none of the problems that it could detect.
          readinessProbe:
            httpGet: {path: "/ready?for=eviction", port: http}
            periodSeconds: 3
            timeoutSeconds: 3
          resources:
            limits:
              memory: 4Gi
            requests:
              cpu: 500m
              memory: 4Gi
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/duramen/config, readOnly: true}
            - {name: overrides, mountPath: /etc/duramen/overrides, readOnly: true}
            - {name: auth, mountPath: /etc/duramen/auth, readOnly: true}
      volumes:
        - {name: overrides, configMap: {name: duramen-overrides}}
        - name: auth
          secret:
            secretName: "duramen-tokens"
            items: [{key: credentials.yaml, path: credentials.yaml}]
        - {name: tmp, emptyDir: {}}
        - name: config
          downwardAPI:
            items:
              - {path: duramen.yaml, fieldRef: {fieldPath: "metadata.annotations['duramen/config']"}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: duramen-ingester-b
  namespace: "duramen"
  labels:
    app.kubernetes.io/component: ingester
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
    duramen/ingester: "true"
    duramen/server: "true"
    duramen/zone: b
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: "duramen"
      app.kubernetes.io/instance: "duramen"
      duramen/server: "true"
      app.kubernetes.io/component: ingester
      duramen/ingester: "true"
      duramen/zone: "b"
  serviceName: duramen-members
  podManagementPolicy: Parallel
  updateStrategy: {type: OnDelete} # "duramenctl rollout restart" replaces the pods.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 50Gi}}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: ingester
        app.kubernetes.io/instance: duramen
        app.kubernetes.io/name: duramen
        duramen/chart: duramen
        duramen/ingester: "true"
        duramen/server: "true"
        duramen/zone: b
      annotations:
        duramen/config: |
          bucket:
            backend: s3
          server:
            shutdown_delay: 5s
        kubectl.kubernetes.io/default-container: duramen
    spec:
      serviceAccountName: "duramen"
      automountServiceAccountToken: false
      enableServiceLinks: false # The injected DURAMEN_* variables would be read as settings.
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/instance: duramen
                  app.kubernetes.io/name: duramen
                  duramen/ingester: "true"
                  duramen/server: "true"
                  duramen/zone: b
              topologyKey: topology.kubernetes.io/zone
            weight: 100
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchExpressions:
                - key: duramen/zone
                  operator: NotIn
                  values:
                  - b
                matchLabels:
                  app.kubernetes.io/instance: duramen
                  app.kubernetes.io/name: duramen
                  duramen/ingester: "true"
                  duramen/server: "true"
              topologyKey: topology.kubernetes.io/zone
            weight: 100
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchExpressions:
              - key: duramen/zone
                operator: NotIn
                values:
                - b
              matchLabels:
                app.kubernetes.io/instance: duramen
                app.kubernetes.io/name: duramen
                duramen/ingester: "true"
                duramen/server: "true"
            topologyKey: kubernetes.io/hostname
      terminationGracePeriodSeconds: 1200
      containers:
        - name: duramen
          image: "duramen:0.4.0-dev"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          args:
            - -target=ingester
            - -config.file=/etc/duramen/config/duramen.yaml
            - -limits.overrides-file=/etc/duramen/overrides/overrides.yaml
            - -auth.credentials-file=/etc/duramen/auth/credentials.yaml
            - -data-dir=/data
            - -server.http-listen-address=:9009
            - -server.grpc-listen-address=:9095
            - -memberlist.bind-address=:7946
            - -memberlist.advertise-address=$(POD_IP)
            - -memberlist.join=duramen-members.duramen.svc:7946
            - -memberlist.cluster-label=duramen.duramen
            - -ring.instance-id=$(POD_NAME)
            - -ring.instance-addr=$(POD_IP)
            - -ring.failure-domain=node
            - -ring.instance-zone=b
          envFrom:
            - secretRef: {name: "duramen-bucket"}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: CLUSTER_KEY_0
              valueFrom: {secretKeyRef: {name: "duramen-key", key: key}}
            - name: DURAMEN_MEMBERLIST_ENCRYPTION_KEYS
              value: "$(CLUSTER_KEY_0)"
          ports:
            - {name: http, containerPort: 9009}
            - {name: grpc, containerPort: 9095}
            - {name: gossip, containerPort: 7946}
          # There is no liveness probe, because a restart repairs none of the problems that it could detect.
          readinessProbe:
            httpGet: {path: "/ready?for=eviction", port: http}
            periodSeconds: 3
            timeoutSeconds: 3
          resources:
            limits:
              memory: 4Gi
            requests:
              cpu: 500m
              memory: 4Gi
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/duramen/config, readOnly: true}
            - {name: overrides, mountPath: /etc/duramen/overrides, readOnly: true}
            - {name: auth, mountPath: /etc/duramen/auth, readOnly: true}
      volumes:
        - {name: overrides, configMap: {name: duramen-overrides}}
        - name: auth
          secret:
            secretName: "duramen-tokens"
            items: [{key: credentials.yaml, path: credentials.yaml}]
        - {name: tmp, emptyDir: {}}
        - name: config
          downwardAPI:
            items:
              - {path: duramen.yaml, fieldRef: {fieldPath: "metadata.annotations['duramen/config']"}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: duramen-ingester-c
  namespace: "duramen"
  labels:
    app.kubernetes.io/component: ingester
    app.kubernetes.io/instance: duramen
    app.kubernetes.io/name: duramen
    app.kubernetes.io/version: 0.4.0-dev
    duramen/chart: duramen
    duramen/ingester: "true"
    duramen/server: "true"
    duramen/zone: c
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: "duramen"
      app.kubernetes.io/instance: "duramen"
      duramen/server: "true"
      app.kubernetes.io/component: ingester
      duramen/ingester: "true"
      duramen/zone: "c"
  serviceName: duramen-members
  podManagementPolicy: Parallel
  updateStrategy: {type: OnDelete} # "duramenctl rollout restart" replaces the pods.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 50Gi}}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: ingester
        app.kubernetes.io/instance: duramen
        app.kubernetes.io/name: duramen
        duramen/chart: duramen
        duramen/ingester: "true"
        duramen/server: "true"
        duramen/zone: c
      annotations:
        duramen/config: |
          bucket:
            backend: s3
          server:
            shutdown_delay: 5s
        kubectl.kubernetes.io/default-container: duramen
    spec:
      serviceAccountName: "duramen"
      automountServiceAccountToken: false
      enableServiceLinks: false # The injected DURAMEN_* variables would be read as settings.
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/instance: duramen
                  app.kubernetes.io/name: duramen
                  duramen/ingester: "true"
                  duramen/server: "true"
                  duramen/zone: c
              topologyKey: topology.kubernetes.io/zone
            weight: 100
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchExpressions:
                - key: duramen/zone
                  operator: NotIn
                  values:
                  - c
                matchLabels:
                  app.kubernetes.io/instance: duramen
                  app.kubernetes.io/name: duramen
                  duramen/ingester: "true"
                  duramen/server: "true"
              topologyKey: topology.kubernetes.io/zone
            weight: 100
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchExpressions:
              - key: duramen/zone
                operator: NotIn
                values:
                - c
              matchLabels:
                app.kubernetes.io/instance: duramen
                app.kubernetes.io/name: duramen
                duramen/ingester: "true"
                duramen/server: "true"
            topologyKey: kubernetes.io/hostname
      terminationGracePeriodSeconds: 1200
      containers:
        - name: duramen
          image: "duramen:0.4.0-dev"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          args:
            - -target=ingester
            - -config.file=/etc/duramen/config/duramen.yaml
            - -limits.overrides-file=/etc/duramen/overrides/overrides.yaml
            - -auth.credentials-file=/etc/duramen/auth/credentials.yaml
            - -data-dir=/data
            - -server.http-listen-address=:9009
            - -server.grpc-listen-address=:9095
            - -memberlist.bind-address=:7946
            - -memberlist.advertise-address=$(POD_IP)
            - -memberlist.join=duramen-members.duramen.svc:7946
            - -memberlist.cluster-label=duramen.duramen
            - -ring.instance-id=$(POD_NAME)
            - -ring.instance-addr=$(POD_IP)
            - -ring.failure-domain=node
            - -ring.instance-zone=c
          envFrom:
            - secretRef: {name: "duramen-bucket"}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: CLUSTER_KEY_0
              valueFrom: {secretKeyRef: {name: "duramen-key", key: key}}
            - name: DURAMEN_MEMBERLIST_ENCRYPTION_KEYS
              value: "$(CLUSTER_KEY_0)"
          ports:
            - {name: http, containerPort: 9009}
            - {name: grpc, containerPort: 9095}
            - {name: gossip, containerPort: 7946}
          # There is no liveness probe, because a restart repairs none of the problems that it could detect.
          readinessProbe:
            httpGet: {path: "/ready?for=eviction", port: http}
            periodSeconds: 3
            timeoutSeconds: 3
          resources:
            limits:
              memory: 4Gi
            requests:
              cpu: 500m
              memory: 4Gi
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/duramen/config, readOnly: true}
            - {name: overrides, mountPath: /etc/duramen/overrides, readOnly: true}
            - {name: auth, mountPath: /etc/duramen/auth, readOnly: true}
      volumes:
        - {name: overrides, configMap: {name: duramen-overrides}}
        - name: auth
          secret:
            secretName: "duramen-tokens"
            items: [{key: credentials.yaml, path: credentials.yaml}]
        - {name: tmp, emptyDir: {}}
        - name: config
          downwardAPI:
            items:
              - {path: duramen.yaml, fieldRef: {fieldPath: "metadata.annotations['duramen/config']"}}
