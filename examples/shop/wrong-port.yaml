# A mistake to diagnose: the pods listen on port 8080.
# See docs/use/troubleshooting.md#diagnose-a-failure.
apiVersion: v1
kind: Service
metadata:
  name: cart
  namespace: shop
  annotations:
    service.cilium.io/global: "true"
spec:
  selector: {app: cart}
  ports: [{name: http, port: 80, targetPort: 8081}]
