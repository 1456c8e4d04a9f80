# Two Services that serve the peer's visitor under 0.6.0. The upgrade closes ledger.
apiVersion: v1
kind: Pod
metadata:
  name: visitor
  labels: {app: visitor}
spec:
  containers: [{name: main, image: images.test/workload:1, args: [pause]}]
{{- range $name, $ip := .Services}}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{$name}}
  labels: {app: {{$name}}}
spec:
  containers:
  - name: main
    image: images.test/workload:1
    args: [serve]
    env: [{name: NAME, value: "{{$.Cluster}}"}]
    readinessProbe: {httpGet: {port: 8080}, periodSeconds: 5, timeoutSeconds: 10}
---
apiVersion: v1
kind: Service
metadata:
  name: {{$name}}
  annotations:
    service.cilium.io/global: "true"
    service.cilium.io/affinity: remote
spec:
  clusterIP: {{$ip}}
  selector: {app: {{$name}}}
  ports: [{name: http, port: 80, targetPort: 8080}]
{{- end}}
---
# In 0.6.0, a rule that names no cluster denies only the own cluster's pods.
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: ledger}
spec:
  endpointSelector: {matchLabels: {app: ledger}}
  ingress: [{fromEntities: [all]}]
  ingressDeny: [{fromEndpoints: [{matchLabels: {app: visitor}}]}]
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: journal}
spec:
  endpointSelector: {matchLabels: {app: journal}}
  ingress: [{fromEntities: [all]}]
  ingressDeny: [{fromEndpoints: [{matchLabels: {app: visitor, io.cilium.k8s.policy.cluster: "{{.Cluster}}"}}]}]
