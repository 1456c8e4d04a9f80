apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: standard
  annotations: {storageclass.kubernetes.io/is-default-class: "true"}
# kind's provisioner does not run. Claims bind to the volumes below.
provisioner: rancher.io/local-path
volumeBindingMode: WaitForFirstConsumer
{{- range $node := .}}{{range $i := 4}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: "{{$node.Name}}-{{$i}}"}
spec:
  storageClassName: standard
  accessModes: [ReadWriteOnce]
  capacity: {storage: 100Gi}
  hostPath: {path: "/var/volumes/{{$i}}", type: DirectoryOrCreate}
  nodeAffinity:
    required:
      nodeSelectorTerms:
      - matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: ["{{$node.Name}}"]}]
{{- end}}{{end}}
