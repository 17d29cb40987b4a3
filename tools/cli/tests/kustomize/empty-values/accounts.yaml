apiVersion: v1
kind: ServiceAccount
metadata:
  name: robot
  annotations:
    blank:
    port: 9090
    scrape: true
