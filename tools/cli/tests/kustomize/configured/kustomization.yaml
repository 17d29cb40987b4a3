# The base's configurations apply here too.
resources: [base]
namespace: sea
namePrefix: a-
nameSuffix: -z
commonLabels: {fleet: one}
labels:
- pairs: {deck: upper}
  includeTemplates: true
commonAnnotations: {owner: noah}
images: [{name: diesel, newTag: "2"}]
replicas: [{name: ark, count: 8}]
