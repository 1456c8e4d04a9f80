# A server that responds with its pod's name, and the two ways in which Traefik
# can reach it in every cluster. See docs/use/examples.md#failover-behind-traefik.
apiVersion: v1
kind: Namespace
metadata: {name: hello}
---
apiVersion: v1
kind: Service
metadata:
  name: by-cluster-ip
  namespace: hello
  annotations:
    service.cilium.io/global: "true"
    service.cilium.io/affinity: local
    traefik.ingress.kubernetes.io/service.nativelb: "true"
    # Traefik keeps its connections open, so balance each request.
    service.cilium.io/lb-l7: enabled
spec:
  selector: {app: hello}
  ports: [{name: http, port: 80, targetPort: 9376}]
---
apiVersion: v1
kind: Service
metadata:
  name: by-slices
  namespace: hello
  annotations:
    service.cilium.io/global: "true"
    service.cilium.io/affinity: local
    service.cilium.io/global-sync-endpoint-slices: "true"
spec:
  selector: {app: hello}
  ports: [{name: http, port: 80, targetPort: 9376}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: hello, namespace: hello}
spec:
  ingressClassName: example-traefik
  rules:
  - http:
      paths:
      - path: /by-cluster-ip
        pathType: Prefix
        backend: {service: {name: by-cluster-ip, port: {name: http}}}
      - path: /by-slices
        pathType: Prefix
        backend: {service: {name: by-slices, port: {name: http}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: hello, namespace: hello}
spec:
  selector: {matchLabels: {app: hello}}
  template:
    metadata: {labels: {app: hello}}
    spec:
      terminationGracePeriodSeconds: 5
      containers:
      - name: hello
        image: registry.k8s.io/e2e-test-images/agnhost:2.53
        args: [serve-hostname]
        readinessProbe: {tcpSocket: {port: 9376}, periodSeconds: 5, timeoutSeconds: 5}
---
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: hello}
spec:
  containers:
  - {name: client, image: "registry.k8s.io/e2e-test-images/agnhost:2.53", args: [pause]}
