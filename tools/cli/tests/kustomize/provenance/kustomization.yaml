resources: [base/]
buildMetadata: [originAnnotations, transformerAnnotations, managedByLabel]
configMapGenerator:
- {name: merged, behavior: merge, literals: [c=d]}
- {name: replaced, behavior: replace, literals: [c=d]}
transformers:
- "{apiVersion: builtin, kind: NamespaceTransformer, metadata: {name: move, namespace: sea}}"
sortOptions:
  order: legacy
  legacySortOptions: {orderLast: [ServiceAccount]}
