# The querier evaluates PromQL queries and is stateless. Its termination grace period lets running
# queries finish.
apiVersion: apps/v1
kind: Deployment
metadata: {name: duramen-querier}
spec:
  replicas: 2
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector: {matchLabels: {app.kubernetes.io/component: querier}}
  template:
    metadata:
      labels: {app.kubernetes.io/component: querier, duramen/ring: member}
    spec:
      serviceAccountName: duramen
      automountServiceAccountToken: false
      enableServiceLinks: false # The injected DURAMEN_* variables would be read as settings.
      terminationGracePeriodSeconds: 150
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app.kubernetes.io/component: querier}}
      containers:
        - name: duramen
          image: duramen
          args: [-target=querier]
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
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 2Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
      volumes:
        - {name: data, emptyDir: {}}
