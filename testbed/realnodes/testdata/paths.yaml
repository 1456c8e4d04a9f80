# What each cluster of TestPaths runs. Its pod web has the Services that are named after the cluster.
{{- range .Pods}}
apiVersion: v1
kind: Pod
metadata:
  name: "{{.Name}}"
  labels: {app: "{{.App}}", home: "{{$.Cluster}}"}
spec:
  nodeName: "{{.Node}}"
  hostNetwork: {{eq .App "host"}}
  containers:
  - name: main
    image: images.test/workload:1
    args: [serve]
    env:
    - {name: NAME, value: "{{$.Cluster}}/{{.Name}}"}
    - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
    {{- if eq .App "web"}}
    ports:
    - {containerPort: 8080, hostPort: 80}
    - {containerPort: 8080, hostPort: 80, protocol: UDP}
    {{- end}}
    readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 5, timeoutSeconds: 10}
---
{{- end}}
{{- range $i, $home := .Clusters}}
apiVersion: v1
kind: Service
metadata:
  name: l4-{{$home}}
  annotations: {service.cilium.io/global: "true"}
spec:
  clusterIP: 10.96.0.4{{$i}}
  type: LoadBalancer
  selector: {app: web, home: {{$home}}}
  ports:
  - {name: tcp, port: 80, targetPort: 8080}
  - {name: udp, port: 80, targetPort: 8080, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata:
  name: l7-{{$home}}
  annotations: {service.cilium.io/global: "true", service.cilium.io/lb-l7: enabled}
spec:
  clusterIP: 10.96.0.7{{$i}}
  selector: {app: web, home: {{$home}}}
  ports: [{name: http, port: 80, targetPort: 8080}]
---
{{- end}}
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  clusterIP: 10.96.0.20
  type: LoadBalancer
  selector: {app: web}
  ports:
  - {name: tcp, port: 80, targetPort: 8080, nodePort: 30001}
  - {name: udp, port: 80, targetPort: 8080, nodePort: 30001, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata:
  name: proxied
  annotations: {service.cilium.io/lb-l7: enabled, causeway.io/l7-external: "true"}
spec:
  type: LoadBalancer
  selector: {app: web}
  ports: [{name: http, port: 80, targetPort: 8080}]
