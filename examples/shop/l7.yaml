# Balances each request, and checks the backends' health.
# See docs/use/l7.md.
apiVersion: v1
kind: Service
metadata:
  name: cart
  namespace: shop
  annotations:
    service.cilium.io/global: "true"
    service.cilium.io/lb-l7: enabled
    causeway.io/l7-health: http:/healthz
spec:
  selector: {app: cart}
  ports: [{name: http, port: 80, targetPort: 8080}]
