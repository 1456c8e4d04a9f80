# Uses other clusters only while this one has no ready backend.
# See docs/use/failover.md#set-up-failover.
apiVersion: v1
kind: Service
metadata:
  name: cart
  namespace: shop
  annotations:
    service.cilium.io/global: "true"
    service.cilium.io/affinity: local
spec:
  selector: {app: cart}
  ports: [{name: http, port: 80, targetPort: 8080}]
