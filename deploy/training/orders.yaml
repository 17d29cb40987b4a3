# A CRD as operators have them: with defaults, formats, validation rules, a status and columns.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: orders.shop.test}
spec:
  group: shop.test
  scope: Namespaced
  names: {kind: Order, plural: orders, singular: order}
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Customer, type: string, jsonPath: .spec.customer}
        - {name: Paid, type: string, jsonPath: '.status.conditions[?(@.type=="Paid")].status'}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              required: [customer, items]
              x-kubernetes-validations:
                - {rule: "self.items.all(item, item.count <= self.maxCount)", message: an item is ordered too often}
                - {rule: self.customer == oldSelf.customer, message: the customer cannot be changed}
              properties:
                customer: {type: string, maxLength: 63, pattern: "^[a-z][-a-z0-9]*$"}
                delivery: {type: string, enum: [Standard, Express], default: Standard}
                maxCount: {type: integer, minimum: 1, default: 100}
                notes: {type: object, additionalProperties: {type: string}}
                items:
                  type: array
                  maxItems: 50
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name]
                  items:
                    type: object
                    required: [name]
                    properties:
                      name: {type: string, maxLength: 63}
                      count: {type: integer, default: 1}
            status:
              type: object
              properties:
                conditions:
                  type: array
                  items:
                    type: object
                    properties:
                      type: {type: string}
                      status: {type: string}
                      lastTransitionTime: {type: string, format: date-time}
