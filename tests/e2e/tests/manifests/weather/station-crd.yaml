apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: stations.weather.test}
spec:
  group: weather.test
  scope: Namespaced
  names: {kind: Station, plural: stations, shortNames: [stn]}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    additionalPrinterColumns:
    - {name: Altitude, type: integer, jsonPath: .spec.altitudeMetres}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            required: [sensors]
            properties:
              altitudeMetres: {type: integer, minimum: -500}
              interval: {type: string, default: 10m}
              port: {x-kubernetes-int-or-string: true}
              sensors:
                type: array
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [name]
                items:
                  type: object
                  required: [name]
                  properties:
                    name: {type: string, enum: [wind, rain, temperature]}
                    offset: {type: number}
          status: {type: object, x-kubernetes-preserve-unknown-fields: true}
