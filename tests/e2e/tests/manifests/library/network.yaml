apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: catalog}
spec:
  ingressClassName: public
  tls: [{hosts: [books.library.test], secretName: books-tls}]
  rules:
  - host: books.library.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service: {name: catalog, port: {name: http}}
---
# policyTypes and the first protocol are left to their defaults.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: loans-db}
spec:
  podSelector:
    matchLabels: {app: loans-db}
  ingress:
  - from:
    - podSelector:
        matchLabels: {app: catalog}
    ports: [{port: 7300}]
  egress:
  - to:
    - ipBlock: {cidr: 198.51.100.0/24, except: [198.51.100.128/26]}
    ports: [{protocol: UDP, port: 5000, endPort: 5010}]
