apiVersion: released.example/v1
kind: Boat
metadata: {name: dinghy, namespace: released}
spec: {name: Dinghy}
