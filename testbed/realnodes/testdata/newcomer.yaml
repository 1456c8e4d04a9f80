# A pod, and a global Service for it.
apiVersion: v1
kind: Pod
metadata: {name: "{{.Name}}", labels: {app: "{{.Name}}"}}
spec:
  containers:
  - name: main
    image: images.test/workload:1
    args: [serve]
    env: [{name: NAME, value: "{{.Cluster}}"}]
---
apiVersion: v1
kind: Service
metadata:
  name: "{{.Name}}"
  annotations: {service.cilium.io/global: "true"}
spec:
  selector: {app: "{{.Name}}"}
  ports: [{name: http, port: 80, targetPort: 8080}]
