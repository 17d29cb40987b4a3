GatewayClass:
  description: A class of Gateways that one controller serves.
  type: object
  required: [spec]
  properties:
    spec:
      description: The controller and its parameters.
      type: object
      required: [controllerName]
      properties:
        controllerName:
          <<: *controllerName
          x-kubernetes-validations:
          - {rule: self == oldSelf, message: field is immutable}
        description: {type: string, maxLength: 64, description: A short description of the class.}
        parametersRef: {<<: *objectRef, description: An object with settings for the controller.}
    status:
      description: Whether the controller accepts the class.
      type: object
      default: {conditions: [*pending]}
      properties:
        conditions: {<<: *conditions, default: [*pending]}
        supportedFeatures:
          <<: *listByName
          description: The features that the controller implements.
          maxItems: 64
          items:
            type: object
            required: [name]
            properties:
              name: {type: string, description: Name of the feature.}
