# Memberlist discovery. It includes pods that are not ready, because a pod must join the ring before
# it becomes ready.
apiVersion: v1
kind: Service
metadata: {name: duramen-gossip}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {duramen/ring: member}
  ports:
    - {name: gossip, port: 7946, protocol: TCP}
    - {name: gossip-udp, port: 7946, protocol: UDP}
---
# Remote-write URL: http://duramen-distributor.duramen.svc:9009/api/v1/push
apiVersion: v1
kind: Service
metadata: {name: duramen-distributor}
spec:
  selector: {app.kubernetes.io/component: distributor}
  ports:
    - {name: http, port: 9009}
---
# Grafana data source URL: http://duramen-querier.duramen.svc:9009/prometheus
apiVersion: v1
kind: Service
metadata: {name: duramen-querier}
spec:
  selector: {app.kubernetes.io/component: querier}
  ports:
    - {name: http, port: 9009}
---
# Pushgateway URL: http://duramen-ruler.duramen.svc:9009
apiVersion: v1
kind: Service
metadata: {name: duramen-ruler}
spec:
  selector: {app.kubernetes.io/component: ruler}
  ports:
    - {name: http, port: 9009}
---
# Provides stable DNS names for the pods of the StatefulSets.
apiVersion: v1
kind: Service
metadata: {name: duramen-headless}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {duramen/ring: member}
  ports:
    - {name: http, port: 9009}
    - {name: grpc, port: 9095}
