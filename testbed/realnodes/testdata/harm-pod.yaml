apiVersion: v1
kind: Pod
metadata:
  name: "{{.Name}}"
  labels: {app: "{{.Name}}"}
  {{- if .Limited}}
  annotations: {kubernetes.io/ingress-bandwidth: 50M, kubernetes.io/egress-bandwidth: 50M}
  {{- end}}
spec:
  nodeName: "{{.Node}}"
  hostNetwork: {{.HostNetwork}}
  containers:
  - name: main
    image: images.test/workload:1
    args: [serve]
    env:
    - {name: NAME, value: "{{.Name}}"}
    - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
    ports:
    - {containerPort: 8080, hostPort: {{.HostPort}}}
    - {containerPort: 8080, hostPort: {{.HostPort}}, protocol: UDP}
    startupProbe: {httpGet: {port: 8080}, periodSeconds: 1, failureThreshold: 300}
    readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 3, timeoutSeconds: 10}
    # A single failure shows as a restart.
    livenessProbe: {httpGet: {port: 8080}, periodSeconds: 3, timeoutSeconds: 10, failureThreshold: 1}
