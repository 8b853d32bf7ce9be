# See README.md. After each "kubectl apply -k", run "duramenctl rollout restart".
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [namespace.yaml, duramen.yaml]
images:
  - {name: duramen, newName: duramen}
commonAnnotations:
  # The configuration file of all pods.
  duramen/config: |
    server:
      shutdown_delay: 5s
    bucket:
      backend: s3
      s3:
        endpoint: s3.eu-central-1.amazonaws.com
        bucket_name: metrics
        # For workload identity or the role of the node, add "iam: true".
