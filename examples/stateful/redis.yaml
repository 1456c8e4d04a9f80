# Two Redis Cluster nodes in each cluster. See docs/use/examples.md#stateful-systems.
apiVersion: v1
kind: Service
metadata: {name: redis, namespace: data}
spec:
  clusterIP: None
  # Members need each other's names before they are ready, and in a partition.
  publishNotReadyAddresses: true
  selector: {app: redis}
  ports: [{name: redis, port: 6379}, {name: bus, port: 16379}]
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: redis, namespace: data}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: redis, namespace: data}
spec:
  replicas: 2
  serviceName: redis
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: redis}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: 1Gi}}
  template:
    metadata: {labels: {app: redis}}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      containers:
      - name: redis
        image: redis:7.4
        command: [redis-server]
        args: [
          --dir, /data,
          --appendonly, "yes",
          --cluster-enabled, "yes",
          # Redirects carry this IP to clients in every cluster.
          --cluster-announce-ip, $(POD_IP),
          --requirepass, $(REDISCLI_AUTH),
          --masterauth, $(REDISCLI_AUTH),
        ]
        env:
        - name: POD_IP
          valueFrom: {fieldRef: {fieldPath: status.podIP}}
        - name: REDISCLI_AUTH
          valueFrom: {secretKeyRef: {name: redis, key: password}}
        readinessProbe: {tcpSocket: {port: 6379}, periodSeconds: 5, timeoutSeconds: 5}
        volumeMounts:
        - {name: data, mountPath: /data}
