# Global Services with a backend on each node, which responds with its cluster's name.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: backend}
spec:
  selector: {matchLabels: {app: backend}}
  template:
    metadata: {labels: {app: backend}}
    spec:
      containers:
      - name: main
        image: images.test/workload:1
        args: [serve]
        env: [{name: NAME, value: "{{.}}"}]
        readinessProbe: {httpGet: {port: 8080}, periodSeconds: 5, timeoutSeconds: 10}
---
apiVersion: v1
kind: Service
metadata:
  name: l4
  annotations: {service.cilium.io/global: "true"}
spec:
  clusterIP: 10.96.0.40
  selector: {app: backend}
  ports: [{name: http, port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Service
metadata:
  name: l7
  annotations: {service.cilium.io/global: "true", service.cilium.io/lb-l7: enabled}
spec:
  clusterIP: 10.96.0.70
  selector: {app: backend}
  ports: [{name: http, port: 80, targetPort: 8080}]
