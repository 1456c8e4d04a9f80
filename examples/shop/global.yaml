# Balances connections over the backends of all clusters.
# See docs/use/share.md.
apiVersion: v1
kind: Service
metadata:
  name: cart
  namespace: shop
  annotations:
    service.cilium.io/global: "true"
spec:
  selector: {app: cart}
  ports: [{name: http, port: 80, targetPort: 8080}]
