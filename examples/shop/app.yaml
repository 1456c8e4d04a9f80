# A server that responds with its cluster's name, and two clients.
# See docs/use/share.md.
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec:
  selector: {app: cart}
  ports: [{name: http, port: 80, targetPort: 8080}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cart, namespace: shop}
spec:
  selector: {matchLabels: {app: cart}}
  template:
    metadata: {labels: {app: cart}}
    spec:
      containers:
      - name: cart
        image: registry.k8s.io/e2e-test-images/agnhost:2.53
        args: [porter]
        env:
        - name: SERVE_PORT_8080
          valueFrom: {configMapKeyRef: {name: cluster, key: name}}
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 5, timeoutSeconds: 5}
---
apiVersion: v1
kind: Namespace
metadata: {name: web}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: frontend, namespace: web}
spec:
  selector: {matchLabels: {app: frontend}}
  template:
    metadata: {labels: {app: frontend}}
    spec:
      containers:
      - {name: client, image: "registry.k8s.io/e2e-test-images/agnhost:2.53", args: [pause]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: scanner, namespace: web}
spec:
  selector: {matchLabels: {app: scanner}}
  template:
    metadata: {labels: {app: scanner}}
    spec:
      containers:
      - {name: client, image: "registry.k8s.io/e2e-test-images/agnhost:2.53", args: [pause]}
