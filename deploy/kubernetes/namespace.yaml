apiVersion: v1
kind: Namespace
metadata:
  name: duramen
  labels:
    pod-security.kubernetes.io/enforce: restricted
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: duramen}
# To access S3 without static keys, annotate this service account with your platform's IAM role.
automountServiceAccountToken: false
