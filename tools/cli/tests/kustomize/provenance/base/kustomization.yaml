resources: [./account.yaml]
namePrefix: a-
configMapGenerator: [{name: merged, literals: [a=b]}, {name: replaced, literals: [a=b]}]
