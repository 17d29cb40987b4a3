resources: [../base]
namePrefix: blue-
