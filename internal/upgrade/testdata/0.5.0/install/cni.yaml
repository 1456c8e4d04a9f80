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
      labels: {"area":"eu","env":"prod"}
      externalBackendCIDRs: ["198.51.100.0/24"]
    node:
      vxlanPort: 4799
      mtu: 1450
    kubernetes:
      inCluster: true
      allocateNodeCIDRs: true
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
    masquerade: {"bpf":true,"exclude":["192.0.2.0/24"]}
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
      hub: true
      port: 8970
      clusterPort: 8971
      forwardPort: 8972
      proxy: "https://proxy.example.com:3128"
      noProxy: ".example.org"
      proxyCredentialsFile: "/etc/causeway-secrets/transit-proxy/credentials"
      proxyCAFile: "/etc/causeway-secrets/transit-proxy-ca/ca.crt"
    maps:
      addresses: 600000
      backends: 300000
      frontends: 70000
      connections: 500000
    companions:
      memory: 2048
    controlPorts:
      etcdPeer: 8962
      nodeAPI: 8966
      holder: 8968
    metrics:
      listen: ":9964"
    proxy:
      cgroup: /sys/fs/cgroup/causeway/proxy
      accessLogStdout: true
      otlpEndpoint: "https://otel.example.com:4317"
      otlpCAFile: /etc/causeway-secrets/trace-ca/ca.crt
      traceSampleRate: 0.5
    flows: {"buffer":4096,"export":{"file":{"compress":true,"format":"causeway","maxBackups":3,"maxSize":20,"path":"/host/var/log/causeway/flows.log"},"include":[{"verdicts":["dropped"]}],"otlp":{"caFile":"/etc/causeway-secrets/otlp-ca/ca.crt","certFile":"/etc/causeway-secrets/otlp-cert/tls.crt","endpoint":"otel.example.com:4317","headersFile":"/etc/causeway-secrets/otlp-headers/headers","keyFile":"/etc/causeway-secrets/otlp-cert/tls.key"}},"metricSeries":512,"shareRequests":true}
    hubble: {"listen":"0.0.0.0:4244","loopback":"127.0.0.1:4245"}
    ui: {listen: "0.0.0.0:8969"}
    globalDNS: {"acmeDomain":"acme.example.com","addresses":["192.0.2.53"],"listen":":8953","nameServerPeers":["west"],"probe":true,"rateLimit":100,"resolvers":["192.0.2.54"],"ttl":"30s","zones":["global.example.com"]}
    logLevel: "debug"
    socket: /run/causeway/agent.sock
    stateDir: /var/lib/causeway
    routing: "hybrid"
    bigTCP: "on"
    nodeAPI:
      namespace: "causeway-system"
      tokenFile: /var/run/secrets/causeway.io/token
    nodeCredentials:
      enabled: true
    policy:
      mode: "always"
      audit: true
    workloadIdentity:
      enabled: true
      csiDriver: "csi.example.com"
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
  spec.json: '{"members":5,"nodes":["a","b","c","d","e"],"onNodes":true,"token":"thfe2pkqeh6vuiuwfygezxglly","clientPort":8961,"peerPort":8962}'
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: store
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd
  namespace: causeway-system
---
apiVersion: v1
data:
  options.yaml: |
    accessLog: true
    addressPool:
    - 192.0.2.64/28
    agent:
      nodeSelector:
        mesh: "yes"
      podAnnotations:
        example.com/a: "1"
      podLabels:
        team: net
      priorityClassName: agents
      resources:
        requests:
          cpu: 150m
      tolerations:
      - effect: NoSchedule
        key: gpu
        operator: Exists
    agentUpdateStrategy:
      rollingUpdate:
        maxUnavailable: 2
    aliases:
    - 10.192.0.0/12
    apiServer: 192.0.2.1:6443
    bigTCP: "on"
    clusterID: 7
    clusterLabels:
      area: eu
      env: prod
    clusterName: east
    clustersetDNS:
      clusterIP: 10.96.0.53
      enabled: true
    cniBinDir: /home/kubernetes/bin
    cniConfDir: /etc/kubernetes/cni
    controller:
      nodeSelector:
        role: system
      podAnnotations:
        example.com/c: "1"
      podLabels:
        team: net
      priorityClassName: controllers
      resources:
        limits:
          memory: 1Gi
      tolerations:
      - key: system
        operator: Exists
    controllerReplicas: 3
    encryption: inter-cluster
    etcd:
      nodeSelector:
        role: system
      podAnnotations:
        example.com/e: "1"
      podLabels:
        team: net
      priorityClassName: stores
      resources:
        requests:
          memory: 256Mi
      tolerations:
      - key: system
        operator: Exists
    externalBackendCIDRs:
    - 198.51.100.0/24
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
    globalDNS:
      acmeDomain: acme.example.com
      addresses:
      - 192.0.2.53
      annotations:
        example.com/type: nlb
      nameServerPeers:
      - west
      port: 8953
      probe: true
      rateLimit: 100
      resolvers:
      - 192.0.2.54
      ttl: 30s
      zones:
      - global.example.com
    hubble:
      loopbackPort: 4245
      port: 4244
      service: true
    image: registry.example.com/causeway/clustermesh:v1
    imagePullSecrets:
    - registry
    inspectionCA:
      secret: corporate
    limits:
      addresses: 600000
      backends: 300000
      companionMemory: 2048
      connections: 500000
      frontends: 70000
      peerEntries: 300000
    logLevel: debug
    masquerade:
      bpf: true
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
    mtu: 1450
    namespace: causeway-system
    nodeCIDRs:
      allocate: true
      maskSizeIPv4: 25
      maskSizeIPv6: 60
    nodeCredentials: true
    podCIDRs:
    - 10.244.0.0/16
    - fd00:10:244::/48
    policyAudit: true
    policyMode: always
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
    routing: hybrid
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
    storeToken: thfe2pkqeh6vuiuwfygezxglly
    tlsInspection: true
    tracing:
      caSecret: otel-ca
      endpoint: https://otel.example.com:4317
      sampleRate: 0.5
    transit:
      addresses:
      - mesh.example.com:443
      annotations:
        example.com/type: nlb
      hub: true
      noProxy: .example.org
      proxy: https://proxy.example.com:3128
      proxyCASecret: proxy-ca
      proxySecret: proxy
      service: LoadBalancer
      servicePort: 443
      tcpOnly: true
    ui:
      agentPort: 8969
      allowCIDRs:
      - 192.0.2.0/24
      allowGateways: true
      allowNamespaces:
      - ingress
      basePath: /causeway
      enabled: true
      groupPrefix: 'sso:'
      groupsHeader: X-Groups
      observers:
      - sre
      trustedProxies:
      - 192.0.2.9
      userHeader: X-User
      userPrefix: 'sso:'
    vxlanPort: 4799
    workloadIdentity:
      bundleEndpointPort: 8443
      bundleEndpointSecret: bundle
      caSecret: workloads
      csiDriver: csi.example.com
      dnsDomain: cluster.local
      enabled: true
      granularity: pod
      jwt:
        issuer: https://oidc.example.com
        port: 8975
        ttl: 1m
      kubeletDir: /var/lib/k0s/kubelet
      trustDomain: east.example.org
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
  name: causeway-node-cidrs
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
apiVersion: v1
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-trust-bundle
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
        causeway.io/config: 78752bed352a9c151b421e4cb53f2543743535097f0a3f2758892417b21b2d1b
        example.com/a: "1"
        kubectl.kubernetes.io/default-container: agent
      labels:
        app.kubernetes.io/component: agent
        app.kubernetes.io/name: causeway
        app.kubernetes.io/part-of: causeway
        team: net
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
        - name: CAUSEWAY_DETECTED
          value: /etc/causeway-install/detected.yaml
        image: registry.example.com/causeway/clustermesh:v1
        livenessProbe:
          exec:
            command:
            - /clustermesh
            - node
            - list
            - --output=json
            - --node=
            - --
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
            - --node=
            - --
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
            - --node=
            - --
          failureThreshold: 240
          periodSeconds: 5
          timeoutSeconds: 5
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /etc/causeway
          name: config
          readOnly: true
        - mountPath: /etc/causeway-install
          name: install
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
        - mountPath: /var/lib/kubelet/pods
          mountPropagation: Bidirectional
          name: kubelet-pods
        - mountPath: /var/lib/kubelet/plugins_registry
          name: kubelet-plugins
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
        - mountPath: /etc/causeway-secrets/trace-ca
          name: trace-ca
          readOnly: true
        - mountPath: /etc/causeway-secrets/transit-proxy
          name: transit-proxy
          readOnly: true
        - mountPath: /etc/causeway-secrets/transit-proxy-ca
          name: transit-proxy-ca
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
        env:
        - name: CAUSEWAY_STAGE
          value: "true"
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
      priorityClassName: agents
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
      - key: causeway.io/agent-not-ready
        operator: Exists
      - key: startup-taint.cluster-autoscaler.kubernetes.io/causeway
        operator: Exists
      - key: node.cilium.io/agent-not-ready
        operator: Exists
      - effect: NoSchedule
        key: gpu
        operator: Exists
      volumes:
      - configMap:
          name: causeway-agent
        name: config
      - configMap:
          name: causeway-install
        name: install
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
          path: /var/lib/k0s/kubelet/pods
          type: DirectoryOrCreate
        name: kubelet-pods
      - hostPath:
          path: /var/lib/k0s/kubelet/plugins_registry
          type: DirectoryOrCreate
        name: kubelet-plugins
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
      - name: trace-ca
        secret:
          defaultMode: 256
          optional: true
          secretName: otel-ca
      - name: transit-proxy
        secret:
          defaultMode: 256
          optional: true
          secretName: proxy
      - name: transit-proxy-ca
        secret:
          defaultMode: 256
          optional: true
          secretName: proxy-ca
      - name: node-api-token
        projected:
          sources:
          - serviceAccountToken:
              audience: causeway-controller
              expirationSeconds: 3600
              path: token
  updateStrategy:
    rollingUpdate:
      maxUnavailable: 2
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
      annotations:
        example.com/e: "1"
      labels:
        app.kubernetes.io/component: store
        app.kubernetes.io/name: causeway
        app.kubernetes.io/part-of: causeway
        team: net
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: store
                  app.kubernetes.io/name: causeway
              topologyKey: topology.kubernetes.io/zone
            weight: 100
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
        - --initial-cluster=$(MEMBERS)
        - --initial-cluster-token=thfe2pkqeh6vuiuwfygezxglly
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
        - name: CAUSEWAY_ETCD_STATE
          value: causeway-etcd-state
        - name: MEMBERS
          valueFrom:
            configMapKeyRef:
              key: members
              name: causeway-etcd-state
        - name: STORAGE
          value: size=4Gi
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
      priorityClassName: stores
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
      - key: causeway.io/agent-not-ready
        operator: Exists
      - key: startup-taint.cluster-autoscaler.kubernetes.io/causeway
        operator: Exists
      - key: node.cilium.io/agent-not-ready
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
