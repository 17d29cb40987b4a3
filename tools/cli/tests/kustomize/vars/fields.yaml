varReference:
- {kind: Pod, path: spec/subdomain}
