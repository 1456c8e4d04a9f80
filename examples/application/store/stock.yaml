# A gRPC server, whose calls are balanced over both clusters.
# See docs/use/application.md.
apiVersion: v1
kind: Service
metadata:
  name: stock
  namespace: store
  annotations:
    service.cilium.io/global: "true"
    service.cilium.io/lb-l7: enabled
spec:
  selector: {app: stock}
  ports: [{name: grpc, port: 80, targetPort: 5000, appProtocol: grpc}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: stock, namespace: store}
spec:
  selector: {matchLabels: {app: stock}}
  template:
    metadata: {labels: {app: stock}}
    spec:
      containers:
      - name: stock
        image: registry.k8s.io/e2e-test-images/agnhost:2.53
        args: [grpc-health-checking]
        readinessProbe: {grpc: {port: 5000}, periodSeconds: 5, timeoutSeconds: 5}
