apiVersion: v1
kind: Pod
metadata: {name: static, namespace: default, labels: {app: static}}
spec:
  containers:
  - name: main
    image: images.test/workload:1
    args: [serve]
    env: [{name: NAME, value: static}]
    readinessProbe: {httpGet: {port: 8080}, timeoutSeconds: 10}
