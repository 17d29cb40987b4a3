apiVersion: fleet.test/v1
kind: Boat
metadata: {name: ark}
spec:
  charts: charts
  home: {name: bay}
  stops: [bay, elsewhere]
  callSign: ark
  flag: blue
  engine: diesel:1
  cabins: [{name: fore}]
  notes: {}
---
apiVersion: fleet.test/v1
kind: Harbor
metadata: {name: bay}
