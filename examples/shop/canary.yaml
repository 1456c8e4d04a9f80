# Sends a tenth of the connections to west.
# See docs/use/failover.md#split-traffic-by-weight.
apiVersion: v1
kind: Service
metadata:
  name: cart
  namespace: shop
  annotations:
    service.cilium.io/global: "true"
    causeway.io/clusters: "east=90,west=10"
spec:
  selector: {app: cart}
  ports: [{name: http, port: 80, targetPort: 8080}]
