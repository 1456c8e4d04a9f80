# The pods of pay require a password. The other Services select them too, and have none.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: pay}
spec:
  selector: {matchLabels: {app: pay}}
  template:
    metadata: {labels: {app: pay}}
    spec:
      containers:
      - name: main
        image: images.test/workload:1
        args: [serve]
        env: [{name: NAME, value: "{{.}}"}]
        ports: [{name: web, containerPort: 8080, hostPort: 8402}]
        startupProbe: {httpGet: {port: web}, periodSeconds: 1, failureThreshold: 300}
        readinessProbe: {tcpSocket: {port: web}, periodSeconds: 2, timeoutSeconds: 10}
        # A single failure shows as a restart.
        livenessProbe: {httpGet: {port: web}, periodSeconds: 2, timeoutSeconds: 10, failureThreshold: 1}
---
apiVersion: v1
kind: Service
metadata:
  name: pay
  annotations: {service.cilium.io/global: "true"}
spec:
  type: NodePort
  selector: {app: pay}
  ports: [{name: http, port: 80, targetPort: web, nodePort: 30402}]
---
apiVersion: v1
kind: Service
metadata: {name: side}
spec:
  type: NodePort
  selector: {app: pay}
  ports: [{name: http, port: 80, targetPort: 8080, nodePort: 30403}]
---
apiVersion: v1
kind: Service
metadata:
  name: side-l7
  annotations: {service.cilium.io/global: "true", service.cilium.io/lb-l7: enabled}
spec:
  selector: {app: pay}
  ports: [{name: http, port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Pod
metadata: {name: client, labels: {app: client}}
spec:
  nodeName: "{{.}}-1"
  containers: [{name: main, image: "images.test/workload:1", args: [pause]}]
---
apiVersion: v1
kind: Pod
metadata: {name: scraper, labels: {app: scraper}}
spec:
  nodeName: "{{.}}-1"
  containers: [{name: main, image: "images.test/workload:1", args: [pause]}]
