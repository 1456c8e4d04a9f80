# An etcd cluster with mTLS: two members in east and one in west. Scale east to
# two replicas. See docs/use/examples.md#stateful-systems.
apiVersion: v1
kind: Service
metadata: {name: etcd, namespace: data}
spec:
  clusterIP: None
  # Members need each other's names before they are ready, and in a partition.
  publishNotReadyAddresses: true
  selector: {app: etcd}
  ports: [{name: client, port: 2379}, {name: peer, port: 2380}]
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: etcd, namespace: data}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: etcd, namespace: data}
spec:
  serviceName: etcd
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: etcd}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: 1Gi}}
  template:
    metadata: {labels: {app: etcd}}
    spec:
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      containers:
      - name: etcd
        image: registry.k8s.io/etcd:3.6.4-0
        command: [etcd]
        args:
        - --name=$(POD).$(CLUSTER)
        - --data-dir=/data/etcd
        - "--initial-cluster=\
          etcd-0.east=https://etcd-0.east.$(DOMAIN):2380,\
          etcd-1.east=https://etcd-1.east.$(DOMAIN):2380,\
          etcd-0.west=https://etcd-0.west.$(DOMAIN):2380"
        - --initial-advertise-peer-urls=https://$(POD).$(CLUSTER).$(DOMAIN):2380
        - --advertise-client-urls=https://$(POD).$(CLUSTER).$(DOMAIN):2379
        - --listen-peer-urls=https://0.0.0.0:2380
        - --listen-client-urls=https://0.0.0.0:2379
        - --listen-metrics-urls=http://0.0.0.0:2381
        # In milliseconds, for a round-trip time of up to 250 ms.
        - --heartbeat-interval=250
        - --election-timeout=2500
        - --pre-vote
        - --peer-client-cert-auth
        - --peer-trusted-ca-file=/tls/ca.crt
        - --peer-cert-file=/tls/tls.crt
        - --peer-key-file=/tls/tls.key
        - --client-cert-auth
        - --trusted-ca-file=/tls/ca.crt
        - --cert-file=/tls/tls.crt
        - --key-file=/tls/tls.key
        env:
        - name: POD
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: CLUSTER
          valueFrom: {configMapKeyRef: {name: cluster, key: name}}
        - {name: DOMAIN, value: etcd.data.svc.clusterset.local}
        - {name: ETCDCTL_ENDPOINTS, value: "https://$(POD).$(CLUSTER).$(DOMAIN):2379"}
        - {name: ETCDCTL_CACERT, value: /tls/ca.crt}
        - {name: ETCDCTL_CERT, value: /tls/tls.crt}
        - {name: ETCDCTL_KEY, value: /tls/tls.key}
        readinessProbe: {httpGet: {path: /health, port: 2381}, periodSeconds: 5, timeoutSeconds: 5}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: tls, mountPath: /tls, readOnly: true}
      volumes:
      - name: tls
        secret: {secretName: etcd-tls, defaultMode: 0440}
