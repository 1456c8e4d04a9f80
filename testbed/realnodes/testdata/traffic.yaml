# Requests URLs from each node, and logs the results.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: traffic}
spec:
  selector: {matchLabels: {app: traffic}}
  template:
    metadata: {labels: {app: traffic}}
    spec:
      containers:
      - name: main
        image: images.test/workload:1
        args: [repeat{{range .}}, "{{.}}"{{end}}]
