# A web server for a VM to call, and two clients of the VM's PostgreSQL. See
# docs/use/hosts.md.
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
# Its backend is the VM.
apiVersion: v1
kind: Service
metadata:
  name: db
  namespace: shop
  annotations: {service.cilium.io/global: "true"}
spec:
  selector: {app: db}
  ports: [{port: 5432}]
---
apiVersion: v1
kind: Service
metadata:
  name: web
  namespace: shop
  annotations: {service.cilium.io/global: "true"}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: shop, namespace: shop}
---
apiVersion: v1
kind: Secret
metadata: {name: db-client, namespace: shop}
stringData: {PGUSER: shop, PGPASSWORD: change-me, PGCONNECT_TIMEOUT: "5"}
---
apiVersion: v1
kind: Pod
metadata: {name: web, namespace: shop, labels: {app: web}}
spec:
  serviceAccountName: shop
  containers:
  - name: web
    image: registry.k8s.io/e2e-test-images/agnhost:2.53
    args: [netexec]
    readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2, timeoutSeconds: 5}
---
apiVersion: v1
kind: Pod
metadata: {name: orders, namespace: shop, labels: {app: orders}}
spec:
  serviceAccountName: shop
  containers:
  - {name: client, image: "postgres:17", command: [sleep, infinity], envFrom: [{secretRef: {name: db-client}}]}
---
apiVersion: v1
kind: Pod
metadata: {name: reports, namespace: shop, labels: {app: reports}}
spec:
  serviceAccountName: shop
  containers:
  - {name: client, image: "postgres:17", command: [sleep, infinity], envFrom: [{secretRef: {name: db-client}}]}
