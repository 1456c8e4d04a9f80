# Gives pods a name and a cluster IP for a server on a VM.
# See docs/use/hosts.md#add-a-vm.
apiVersion: v1
kind: Service
metadata:
  name: stock
  namespace: shop
  annotations:
    service.cilium.io/global: "true"
spec:
  selector: {app: stock}
  ports: [{name: http, port: 80, targetPort: 8080}]
