# Requests the Services of mesh.yaml from each node, and logs the results.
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
        args: [repeat, "http://10.96.0.40", "http://10.96.0.70"]
