# Deploy with `kubectl apply -k .`. See README.md for the required settings and the rollout procedure.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: duramen
labels:
  - pairs: {app.kubernetes.io/name: duramen, app.kubernetes.io/part-of: duramen}
    includeSelectors: true
    includeTemplates: true
resources:
  - namespace.yaml
  - services.yaml
  - distributor.yaml
  - querier.yaml
  - store-gateway.yaml
  - compactor.yaml
  - ruler.yaml
  - disruption.yaml
  - ingester/zone-a
  - ingester/zone-b
  - ingester/zone-c
configMapGenerator:
  - name: duramen
    envs: [settings.env]
# Keep the ConfigMap name stable. A new name after each change would restart all zones at once.
generatorOptions: {disableNameSuffixHash: true}
images:
  - name: duramen
    newTag: latest
