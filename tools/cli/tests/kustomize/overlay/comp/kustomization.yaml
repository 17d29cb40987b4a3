apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [pvc.yaml]
patches:
- patch: '[{"op":"add","path":"/metadata/labels/comp","value":"on"}]'
  target: {kind: Deployment}
