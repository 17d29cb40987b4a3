nameReference:
- kind: ConfigMap
  fieldSpecs:
  - {kind: Boat, path: spec/charts}
- kind: Harbor
  group: fleet.test
  fieldSpecs:
  - {kind: Boat, path: spec/home}
  - {kind: Boat, path: spec/stops}
namespace:
- {kind: Boat, path: spec/logs/namespace, create: true}
namePrefix:
- {kind: Boat, path: spec/callSign}
nameSuffix:
- {kind: Boat, path: spec/flag}
commonLabels:
- {kind: Boat, path: spec/crewSelector, create: true}
- {kind: Boat, version: v2, path: spec/otherVersion, create: true}
labels:
- {kind: Harbor, path: spec/labels, create: true}
templateLabels:
- {kind: Boat, path: "spec/cabins[]/labels", create: true}
commonAnnotations:
- {kind: Boat, path: spec/notes}
images:
- {kind: Boat, path: spec/engine}
replicas:
- {kind: Boat, path: spec/crew, create: true}
