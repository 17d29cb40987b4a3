apiVersion: v1
data:
  sea: north
kind: ConfigMap
metadata:
  annotations:
    owner: noah
  labels:
    deck: upper
    fleet: one
  name: a-charts-z-42g59827mm
  namespace: sea
---
apiVersion: fleet.test/v1
kind: Boat
metadata:
  annotations:
    owner: noah
  labels:
    deck: upper
    fleet: one
  name: a-ark-z
  namespace: sea
spec:
  cabins:
  - labels:
      deck: upper
    name: fore
  callSign: a-ark
  charts: a-charts-z-42g59827mm
  crew: 8
  crewSelector:
    fleet: one
  engine: diesel:2
  flag: blue-z
  home:
    name: a-bay-z
    namespace: sea
  logs:
    namespace: sea
  notes:
    owner: noah
  stops:
  - a-bay-z
  - elsewhere
---
apiVersion: fleet.test/v1
kind: Harbor
metadata:
  annotations:
    owner: noah
  labels:
    deck: upper
    fleet: one
  name: a-bay-z
  namespace: sea
spec:
  labels:
    deck: upper
