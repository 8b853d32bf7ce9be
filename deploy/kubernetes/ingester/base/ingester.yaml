# The ingester keeps the last 12 hours of samples on its volume. This is the base for the per-zone
# StatefulSets.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: duramen-ingester}
spec:
  replicas: 1
  serviceName: duramen-headless
  podManagementPolicy: Parallel
  # Restart pods manually, one zone at a time, as described in ../../README.md. With rolling updates,
  # the three StatefulSets would restart pods in several zones at once.
  updateStrategy: {type: OnDelete}
  selector: {matchLabels: {app.kubernetes.io/component: ingester}}
  template:
    metadata:
      labels: {app.kubernetes.io/component: ingester, duramen/ring: member}
    spec:
      serviceAccountName: duramen
      automountServiceAccountToken: false
      enableServiceLinks: false # The injected DURAMEN_* variables would be read as settings.
      terminationGracePeriodSeconds: 1200
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity: # at most one ingester per node
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app.kubernetes.io/component: ingester}}
      containers:
        - name: duramen
          image: duramen
          args: [-target=ingester]
          envFrom:
            - configMapRef: {name: duramen}
            - secretRef: {name: duramen, optional: true} # credentials, such as DURAMEN_BUCKET_S3_ACCESS_KEY_ID
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: DURAMEN_RING_INSTANCE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: DURAMEN_RING_INSTANCE_ADDR, value: $(POD_IP)}
            - {name: DURAMEN_MEMBERLIST_ADVERTISE_ADDRESS, value: "$(POD_IP):7946"}
          ports:
            - {name: http, containerPort: 9009}
            - {name: grpc, containerPort: 9095}
            - {name: gossip, containerPort: 7946}
            - {name: gossip-udp, containerPort: 7946, protocol: UDP}
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 5
            timeoutSeconds: 3
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: "2", memory: 8Gi}
            limits: {memory: 8Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 100Gi}}
