image: skiff.local/demo-web:1
greeting: hello
replicas: 1
# What the hook ends with.
hookExitCode: 0
