# An application that east serves first. Its readiness probe does not notice $BROKEN.
apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  replicas: 2
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec:
      containers:
      - name: main
        image: images.test/workload:1
        args: [serve]
        env: [{name: NAME, value: "{{.}}"}]
        readinessProbe: {httpGet: {path: /ready, port: 8080}, periodSeconds: 2, timeoutSeconds: 10}
---
apiVersion: v1
kind: Service
metadata:
  name: app
  annotations:
    service.cilium.io/global: "true"
    service.cilium.io/lb-l7: enabled
    causeway.io/failover: east,west
spec:
  clusterIP: 10.96.0.70
  selector: {app: app}
  ports: [{name: http, port: 80, targetPort: 8080}]
{{if eq . "east"}}
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  containers: [{name: main, image: images.test/workload:1, args: [pause]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: causeway
  listeners: [{name: http, protocol: HTTP, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: edge}
spec:
  parentRefs: [{name: edge}]
  rules: [{backendRefs: [{name: app, port: 80}]}]
{{end}}
