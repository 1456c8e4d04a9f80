---
apiVersion: v1
data:
  agent.yaml: |
    cluster:
      name: "east"
      id: 7
      podCIDRs: ["10.244.0.0/16","fd00:10:244::/48"]
      serviceCIDRs: ["10.96.0.0/12","fd00:10:96::/112"]
      chained: false
    node:
      vxlanPort: 4799
    kubernetes:
      inCluster: true
      healthz: ":11256"
    kvstore:
      endpoints: ["https://causeway-etcd-0.causeway-etcd.causeway-system.svc:8961","https://causeway-etcd-1.causeway-etcd.causeway-system.svc:8961","https://causeway-etcd-2.causeway-etcd.causeway-system.svc:8961","https://causeway-etcd-3.causeway-etcd.causeway-system.svc:8961","https://causeway-etcd-4.causeway-etcd.causeway-system.svc:8961"]
      caFile: /var/lib/causeway/pki/ca.crt
      certFile: /var/lib/causeway/pki/agent.crt
      keyFile: /var/lib/causeway/pki/agent.key
    encryption:
      mode: "inter-cluster"
      cgroup: /sys/fs/cgroup/causeway/wireguard
      ports: [52871,52872]
    masquerade: {"exclude":["192.0.2.0/24"]}
    gossip:
      port: 8956
      meshPort: 8957
    peering:
      aliases: ["10.192.0.0/12"]
      port: 8958
      transitEndpoints: ["mesh.example.com:443"]
      quota: 300000
    transit:
      expose: true
      port: 8970
      clusterPort: 8971
      forwardPort: 8972
    maps:
      addresses: 600000
      backends: 300000
      frontends: 70000
    controlPorts:
      etcdPeer: 8962
      nodeAPI: 8966
      holder: 8968
    metrics:
      listen: ":9964"
    proxy:
      cgroup: /sys/fs/cgroup/causeway/proxy
      otlpEndpoint: "https://otel.example.com:4317"
      traceSampleRate: 0.5
    flows: {"buffer":4096,"export":{"file":{"compress":true,"format":"causeway","maxBackups":3,"maxSize":20,"path":"/host/var/log/causeway/flows.log"},"include":[{"verdicts":["dropped"]}],"otlp":{"caFile":"/etc/causeway-secrets/otlp-ca/ca.crt","certFile":"/etc/causeway-secrets/otlp-cert/tls.crt","endpoint":"otel.example.com:4317","headersFile":"/etc/causeway-secrets/otlp-headers/headers","keyFile":"/etc/causeway-secrets/otlp-cert/tls.key"}},"metricSeries":512,"shareRequests":true}
    hubble: {"listen":"0.0.0.0:4244","loopback":"127.0.0.1:4245"}
    logLevel: "debug"
    socket: /run/causeway/agent.sock
    stateDir: /var/lib/causeway
    bigTCP: "on"
    nodeAPI:
      namespace: "causeway-system"
      tokenFile: /var/run/secrets/causeway.io/token
    nodeCredentials:
      enabled: true
    workloadIdentity:
      enabled: true
      port: 8967
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent
  namespace: causeway-system
---
apiVersion: v1
data:
  options.yaml: |
    addressPool:
    - 192.0.2.64/28
    agent:
      nodeSelector:
        mesh: "yes"
      resources:
        requests:
          cpu: 150m
      tolerations:
      - effect: NoSchedule
        key: gpu
        operator: Exists
    aliases:
    - 10.192.0.0/12
    apiServer: 192.0.2.1:6443
    bigTCP: "on"
    clusterID: 7
    clusterName: east
    clustersetDNS:
      clusterIP: 10.96.0.53
      enabled: true
    cniBinDir: /home/kubernetes/bin
    cniConfDir: /etc/kubernetes/cni
    controller:
      nodeSelector:
        role: system
      resources:
        limits:
          memory: 1Gi
      tolerations:
      - key: system
        operator: Exists
    encryption: inter-cluster
    etcd:
      nodeSelector:
        role: system
      resources:
        requests:
          memory: 256Mi
      tolerations:
      - key: system
        operator: Exists
    flows:
      buffer: 4096
      export:
        file:
          compress: true
          format: causeway
          maxBackups: 3
          maxSize: 20
          path: /var/log/causeway/flows.log
        include:
        - verdicts:
          - dropped
        otlp:
          caSecret: otel-ca
          certSecret: otel-cert
          endpoint: otel.example.com:4317
          headersSecret: otel-headers
      metricSeries: 512
      shareRequests: true
    gateway:
      enabled: true
      ingressMode: dedicated
    hubble:
      loopbackPort: 4245
      port: 4244
    image: registry.example.com/causeway/clustermesh:v1
    imagePullSecrets:
    - registry
    limits:
      addresses: 600000
      backends: 300000
      frontends: 70000
      peerEntries: 300000
    logLevel: debug
    masquerade:
      exclude:
      - 192.0.2.0/24
    members: 5
    metrics:
      labels:
        release: prometheus
      podMonitor: true
      rules: true
    metricsPort: 9964
    mode: cni
    namespace: causeway-system
    nodeCredentials: true
    podCIDRs:
    - 10.244.0.0/16
    - fd00:10:244::/48
    ports:
      etcdClient: 8961
      etcdHealth: 8963
      etcdPeer: 8962
      gossip: 8956
      healthz: 11256
      holder: 8968
      meshGossip: 8957
      nodeAPI: 8966
      peering: 8958
      transit: 8970
      transitCluster: 8971
      transitForward: 8972
      wireguard:
      - 52871
      - 52872
      workloadAPI: 8967
    serviceCIDRs:
    - 10.96.0.0/12
    - fd00:10:96::/112
    storageSize: 4Gi
    storeNodes:
    - a
    - b
    - c
    - d
    - e
    storeToken: e4h4eqaulr76m7fclxusmjdwoh
    tlsInspection: true
    tracing:
      endpoint: https://otel.example.com:4317
      sampleRate: 0.5
    transit:
      addresses:
      - mesh.example.com:443
      annotations:
        example.com/type: nlb
      service: LoadBalancer
      servicePort: 443
      tcpOnly: true
    vxlanPort: 4799
    workloadIdentity:
      caSecret: workloads
      enabled: true
      ttl: 30m
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-install
  namespace: causeway-system
---
apiVersion: v1
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-node-api
  namespace: causeway-system
---
apiVersion: v1
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-revoked-nodes
  namespace: causeway-system
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent
  namespace: causeway-system
spec:
  minReadySeconds: 3
  selector:
    matchLabels:
      app.kubernetes.io/component: agent
      app.kubernetes.io/name: causeway
  template:
    metadata:
      annotations:
        causeway.io/config: 84b48e4792bcd846b660b10d53670a8cb6c42e8be9e2315dd9e8e77ff140ce3b
        kubectl.kubernetes.io/default-container: agent
      labels:
        app.kubernetes.io/component: agent
        app.kubernetes.io/name: causeway
        app.kubernetes.io/part-of: causeway
    spec:
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: eks.amazonaws.com/compute-type
                operator: NotIn
                values:
                - fargate
              - key: type
                operator: NotIn
                values:
                - virtual-kubelet
      containers:
      - args:
        - agent
        - --config=/etc/causeway/agent.yaml
        - --cni-conf-dir=/etc/kubernetes/cni
        command:
        - /clustermesh
        env:
        - name: KUBERNETES_SERVICE_HOST
          value: 192.0.2.1
        - name: KUBERNETES_SERVICE_PORT
          value: "6443"
        - name: NODE_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: spec.nodeName
        image: registry.example.com/causeway/clustermesh:v1
        livenessProbe:
          exec:
            command:
            - /clustermesh
            - node
            - list
            - --output=json
          failureThreshold: 4
          periodSeconds: 30
          timeoutSeconds: 10
        name: agent
        ports:
        - containerPort: 9964
          hostPort: 9964
          name: metrics
          protocol: TCP
        readinessProbe:
          exec:
            command:
            - /clustermesh
            - node
            - list
            - --output=json
          failureThreshold: 2
          periodSeconds: 15
          timeoutSeconds: 10
        resources:
          requests:
            cpu: 150m
        securityContext:
          privileged: true
        startupProbe:
          exec:
            command:
            - /clustermesh
            - node
            - list
            - --output=json
          failureThreshold: 240
          periodSeconds: 5
          timeoutSeconds: 5
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /etc/causeway
          name: config
          readOnly: true
        - mountPath: /sys/fs/bpf
          mountPropagation: Bidirectional
          name: bpf
        - mountPath: /sys/fs/cgroup
          mountPropagation: HostToContainer
          name: cgroup
        - mountPath: /run/causeway
          name: run
        - mountPath: /run/netns
          mountPropagation: HostToContainer
          name: netns
        - mountPath: /var/run/wireguard
          name: wireguard
        - mountPath: /var/lib/causeway
          name: state
        - mountPath: /etc/kubernetes/cni
          name: cni-conf
        - mountPath: /host/var/log/causeway
          name: flow-export
        - mountPath: /etc/causeway-secrets/otlp-ca
          name: otlp-ca
          readOnly: true
        - mountPath: /etc/causeway-secrets/otlp-cert
          name: otlp-cert
          readOnly: true
        - mountPath: /etc/causeway-secrets/otlp-headers
          name: otlp-headers
          readOnly: true
        - mountPath: /var/run/secrets/causeway.io
          name: node-api-token
          readOnly: true
      dnsPolicy: Default
      enableServiceLinks: false
      hostNetwork: true
      hostPID: true
      imagePullSecrets:
      - name: registry
      initContainers:
      - args:
        - prepare-node
        - --mode=cni
        - --pki=/var/lib/causeway/pki
        - --cni-bin-dir=/home/kubernetes/bin
        - --cni-conf-dir=/etc/kubernetes/cni
        - --node-credentials
        command:
        - /clustermesh
        image: registry.example.com/causeway/clustermesh:v1
        name: prepare
        resources:
          requests:
            cpu: 150m
        securityContext:
          privileged: true
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /var/lib/causeway
          name: state
        - mountPath: /home/kubernetes/bin
          name: cni-bin
        - mountPath: /etc/kubernetes/cni
          name: cni-conf
      nodeSelector:
        kubernetes.io/os: linux
        mesh: "yes"
      priorityClassName: system-node-critical
      serviceAccountName: causeway-agent
      terminationGracePeriodSeconds: 10
      tolerations:
      - effect: NoSchedule
        key: node.kubernetes.io/not-ready
        operator: Exists
      - effect: NoSchedule
        key: node.kubernetes.io/network-unavailable
        operator: Exists
      - effect: NoSchedule
        key: node.cloudprovider.kubernetes.io/uninitialized
        operator: Exists
      - effect: NoSchedule
        key: node-role.kubernetes.io/control-plane
        operator: Exists
      - effect: NoSchedule
        key: gpu
        operator: Exists
      volumes:
      - configMap:
          name: causeway-agent
        name: config
      - hostPath:
          path: /sys/fs/bpf
          type: DirectoryOrCreate
        name: bpf
      - hostPath:
          path: /sys/fs/cgroup
          type: Directory
        name: cgroup
      - hostPath:
          path: /run/causeway
          type: DirectoryOrCreate
        name: run
      - hostPath:
          path: /run/netns
          type: DirectoryOrCreate
        name: netns
      - hostPath:
          path: /run/wireguard
          type: DirectoryOrCreate
        name: wireguard
      - hostPath:
          path: /var/lib/causeway
          type: DirectoryOrCreate
        name: state
      - hostPath:
          path: /home/kubernetes/bin
          type: Directory
        name: cni-bin
      - hostPath:
          path: /etc/kubernetes/cni
          type: Directory
        name: cni-conf
      - hostPath:
          path: /var/log/causeway
          type: DirectoryOrCreate
        name: flow-export
      - name: otlp-ca
        secret:
          defaultMode: 256
          optional: true
          secretName: otel-ca
      - name: otlp-cert
        secret:
          defaultMode: 256
          optional: true
          secretName: otel-cert
      - name: otlp-headers
        secret:
          defaultMode: 256
          optional: true
          secretName: otel-headers
      - name: node-api-token
        projected:
          sources:
          - serviceAccountToken:
              audience: causeway-controller
              expirationSeconds: 3600
              path: token
  updateStrategy:
    rollingUpdate:
      maxUnavailable: 10%
    type: RollingUpdate
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  labels:
    app.kubernetes.io/component: store
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd
  namespace: causeway-system
spec:
  podManagementPolicy: Parallel
  replicas: 5
  selector:
    matchLabels:
      app.kubernetes.io/component: store
      app.kubernetes.io/name: causeway
  serviceName: causeway-etcd
  template:
    metadata:
      labels:
        app.kubernetes.io/component: store
        app.kubernetes.io/name: causeway
        app.kubernetes.io/part-of: causeway
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app.kubernetes.io/component: store
                app.kubernetes.io/name: causeway
            topologyKey: kubernetes.io/hostname
      containers:
      - args:
        - kvstore
        - --name=$(POD_NAME)
        - --data-dir=/var/lib/causeway-etcd/data
        - --cluster=east
        - --pki=/var/lib/causeway/pki
        - --listen-client=$(POD_IP):8961
        - --advertise-client=$(POD_NAME).causeway-etcd.causeway-system.svc:8961
        - --listen-peer=$(POD_IP):8962
        - --listen-health=127.0.0.1:8963
        - --initial-cluster=causeway-etcd-0=causeway-etcd-0.causeway-etcd.causeway-system.svc:8962,causeway-etcd-1=causeway-etcd-1.causeway-etcd.causeway-system.svc:8962,causeway-etcd-2=causeway-etcd-2.causeway-etcd.causeway-system.svc:8962,causeway-etcd-3=causeway-etcd-3.causeway-etcd.causeway-system.svc:8962,causeway-etcd-4=causeway-etcd-4.causeway-etcd.causeway-system.svc:8962
        - --initial-cluster-token=e4h4eqaulr76m7fclxusmjdwoh
        - --resolve-pods-of=causeway-etcd.causeway-system
        - --node-credentials
        - --external-issuer
        command:
        - /clustermesh
        env:
        - name: KUBERNETES_SERVICE_HOST
          value: 192.0.2.1
        - name: KUBERNETES_SERVICE_PORT
          value: "6443"
        - name: POD_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.name
        - name: POD_IP
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: status.podIP
        image: registry.example.com/causeway/clustermesh:v1
        livenessProbe:
          failureThreshold: 6
          httpGet:
            host: 127.0.0.1
            path: /livez
            port: 8963
          periodSeconds: 10
          timeoutSeconds: 5
        name: etcd
        ports:
        - containerPort: 8961
          hostPort: 8961
          name: client
          protocol: TCP
        - containerPort: 8962
          hostPort: 8962
          name: peer
          protocol: TCP
        readinessProbe:
          failureThreshold: 3
          httpGet:
            host: 127.0.0.1
            path: /readyz
            port: 8963
          periodSeconds: 5
          timeoutSeconds: 5
        resources:
          requests:
            memory: 256Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            add:
            - DAC_OVERRIDE
            drop:
            - ALL
          runAsUser: 0
          seLinuxOptions:
            type: spc_t
        startupProbe:
          failureThreshold: 120
          httpGet:
            host: 127.0.0.1
            path: /livez
            port: 8963
          periodSeconds: 5
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /var/lib/causeway-etcd
          name: data
        - mountPath: /var/lib/causeway/pki
          name: pki
        - mountPath: /var/lib/causeway/pki/ca.crt
          name: authority
          readOnly: true
          subPath: ca.crt
        - mountPath: /var/lib/causeway/pki/ca.key
          name: authority
          readOnly: true
          subPath: ca.key
      dnsPolicy: Default
      enableServiceLinks: false
      hostNetwork: true
      imagePullSecrets:
      - name: registry
      nodeSelector:
        kubernetes.io/os: linux
        role: system
      priorityClassName: system-cluster-critical
      serviceAccountName: causeway-etcd
      tolerations:
      - effect: NoSchedule
        key: node.kubernetes.io/not-ready
        operator: Exists
      - effect: NoSchedule
        key: node.kubernetes.io/network-unavailable
        operator: Exists
      - effect: NoSchedule
        key: node.cloudprovider.kubernetes.io/uninitialized
        operator: Exists
      - effect: NoSchedule
        key: node-role.kubernetes.io/control-plane
        operator: Exists
      - key: system
        operator: Exists
      volumes:
      - emptyDir:
          medium: Memory
        name: pki
      - name: authority
        secret:
          defaultMode: 256
          secretName: causeway-authority
  updateStrategy:
    type: RollingUpdate
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      labels:
        app.kubernetes.io/component: store
        app.kubernetes.io/name: causeway
        app.kubernetes.io/part-of: causeway
      name: data
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 4Gi
      storageClassName: ""
      volumeMode: Filesystem
