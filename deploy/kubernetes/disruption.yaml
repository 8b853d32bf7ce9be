# Node drains may evict only one ingester at a time, across all zones. The pods of each other
# component are interchangeable.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: duramen-ingester}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app.kubernetes.io/component: ingester}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: duramen-distributor}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app.kubernetes.io/component: distributor}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: duramen-querier}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app.kubernetes.io/component: querier}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: duramen-store-gateway}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app.kubernetes.io/component: store-gateway}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: duramen-ruler}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app.kubernetes.io/component: ruler}}
