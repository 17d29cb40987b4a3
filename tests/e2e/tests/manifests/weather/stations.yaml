apiVersion: weather.test/v1
kind: Station
metadata: {name: harbour}
spec:
  altitudeMetres: -2
  port: serial
  sensors:
  - {name: wind}
  - {name: temperature, offset: -0.75}
