resources: [app.yaml]
vars:
- name: HOST
  objref: {apiVersion: v1, kind: Service, name: db}
- name: PORT
  objRef: {version: v1, kind: Service, name: db}
  fieldRef: {fieldPath: "spec.ports[0].port"}
- name: SPACE
  objref: {apiVersion: v1, kind: Service, name: db}
  fieldref: {fieldpath: metadata.namespace}
