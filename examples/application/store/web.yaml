# The HTTP front end, which responds with its cluster's name.
# See docs/use/application.md.
apiVersion: v1
kind: Service
metadata:
  name: web
  namespace: store
  annotations:
    service.cilium.io/global: "true"
    service.cilium.io/affinity: local
spec:
  selector: {app: web}
  ports: [{name: http, port: 80, targetPort: 8080}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: store}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      # sleep ignores SIGTERM as a container's first process.
      terminationGracePeriodSeconds: 5
      containers:
      - name: web
        image: registry.k8s.io/e2e-test-images/agnhost:2.53
        args: [porter]
        env:
        - name: SERVE_PORT_8080
          valueFrom: {configMapKeyRef: {name: cluster, key: name}}
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 5, timeoutSeconds: 5}
      # Stands in for the database driver of a real front end.
      - name: psql
        image: postgres:15
        command: [sleep, inf]
        env:
        - {name: PGHOST, value: db}
        - {name: PGUSER, value: postgres}
        - {name: PGCONNECT_TIMEOUT, value: "10"}
        - name: PGPASSWORD
          valueFrom: {secretKeyRef: {name: db, key: password}}
