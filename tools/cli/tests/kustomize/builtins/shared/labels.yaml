apiVersion: builtin
kind: LabelTransformer
metadata: {name: labels}
labels: {version: 2, empty: }
fieldSpecs:
- {kind: Deployment, path: spec/template/metadata/labels, create: true}
