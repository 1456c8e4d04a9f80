# The addresses and ports are those of the table in harm_table_test.go.
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  clusterIP: 10.96.0.20
  type: LoadBalancer
  externalIPs: [198.51.100.3]
  ports:
  - {name: tcp, port: 80, targetPort: 8080, nodePort: 30001}
  - {name: udp, port: 80, targetPort: 8080, nodePort: 30001, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata: {name: external-local}
spec:
  selector: {app: web}
  clusterIP: 10.96.0.21
  type: LoadBalancer
  externalTrafficPolicy: Local
  ports:
  - {name: tcp, port: 80, targetPort: 8080, nodePort: 30002}
  - {name: udp, port: 80, targetPort: 8080, nodePort: 30002, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata: {name: internal-local}
spec:
  selector: {app: web}
  clusterIP: 10.96.0.22
  internalTrafficPolicy: Local
  ports:
  - {name: tcp, port: 80, targetPort: 8080}
  - {name: udp, port: 80, targetPort: 8080, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata: {name: host}
spec:
  selector: {app: host}
  clusterIP: 10.96.0.23
  ports:
  - {name: tcp, port: 80, targetPort: 8080}
  - {name: udp, port: 80, targetPort: 8080, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata: {name: static}
spec:
  selector: {app: static}
  clusterIP: 10.96.0.24
  ports:
  - {name: tcp, port: 80, targetPort: 8080}
  - {name: udp, port: 80, targetPort: 8080, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata: {name: guarded}
spec:
  selector: {app: guarded}
  clusterIP: 10.96.0.25
  type: NodePort
  externalTrafficPolicy: Local
  ports:
  - {name: tcp, port: 80, targetPort: 8080, nodePort: 30003}
  - {name: udp, port: 80, targetPort: 8080, nodePort: 30003, protocol: UDP}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: guarded}
spec:
  podSelector: {matchLabels: {app: guarded}}
  ingress:
  - from:
    - podSelector: {matchExpressions: [{key: app, operator: In, values: [near, far]}]}
    - ipBlock: {cidr: 172.18.0.0/16}
