apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [web.yaml, rbac.yaml]
configMapGenerator:
- name: conf
  literals: [a=b, "q='x y'"]
  files: [app.properties, k=app.properties]
  envs: [vars.env]
secretGenerator:
- name: pass
  literals: [user=admin, "long=aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"]
commonLabels: {app: shop}
