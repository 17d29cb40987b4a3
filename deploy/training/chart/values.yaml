image: skiff.local/demo-web:1
replicas: 3
greeting: hello from
