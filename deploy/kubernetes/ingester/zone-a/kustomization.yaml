apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
nameSuffix: -zone-a
labels:
  - pairs: {duramen/zone: a}
    includeSelectors: true
    includeTemplates: true
resources: [../base]
patches:
  - target: {kind: StatefulSet}
    patch: |-
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: DURAMEN_RING_INSTANCE_ZONE, value: a}
      # Set the value to the name of the cloud availability zone, as it appears in the node label.
      - op: add
        path: /spec/template/spec/nodeSelector
        value: {topology.kubernetes.io/zone: zone-a}
