# Gives the built-in ingress one address from the load balancer pool. See docs/ingress.md.
apiVersion: v1
kind: Service
metadata: {name: skiff-ingress, namespace: kube-system}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  ipFamilyPolicy: PreferDualStack
  selector: {app.kubernetes.io/name: skiff-ingress}
  ports:
    - {name: http, port: 80}
    - {name: https, port: 443}
