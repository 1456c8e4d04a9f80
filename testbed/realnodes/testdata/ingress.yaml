# Another ingress controller, exposed in both usual ways, and a Gateway on the same ports.
apiVersion: v1
kind: Pod
metadata: {name: ingress, labels: {app: ingress}}
spec:
  containers:
  - name: main
    image: images.test/workload:1
    args: [serve]
    ports: [{containerPort: 8080, hostPort: 80}, {containerPort: 8080, hostPort: 443}]
---
apiVersion: v1
kind: Service
metadata: {name: ingress}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  healthCheckNodePort: 30010
  selector: {app: ingress}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: causeway
  listeners:
  - {name: first, protocol: HTTP, port: 80}
  - {name: second, protocol: HTTP, port: 443}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: edge}
spec:
  parentRefs: [{name: edge}]
  rules: [{backendRefs: [{name: l4, port: 80}]}]
