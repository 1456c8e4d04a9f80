---
apiVersion: v1
data:
  agent.yaml: |
    cluster:
      name: "east"
      id: 7
      podCIDRs: ["10.244.0.0/16","fd00:10:244::/48"]
      serviceCIDRs: ["10.96.0.0/12","fd00:10:96::/112"]
      chained: true
      routeByAddress: true
    kubernetes:
      inCluster: true
    kvstore:
      endpoints: ["https://causeway-etcd-0.causeway-etcd.causeway-system.svc:7961"]
      caFile: /var/lib/causeway/pki/ca.crt
      certFile: /var/lib/causeway/pki/agent.crt
      keyFile: /var/lib/causeway/pki/agent.key
    encryption:
      mode: "off"
      cgroup: /sys/fs/cgroup/causeway/wireguard
    masquerade: {}
    peering:
      aliases: ["10.192.0.0/12"]
      aliasPodIPs: true
    transit:
      expose: true
    metrics:
      listen: ":9964"
    proxy:
      cgroup: /sys/fs/cgroup/causeway/proxy
    flows: {"enabled":false}
    globalDNS: {"skipDelegationCheck":true,"zones":["global.example.com"]}
    logLevel: "debug"
    socket: /run/causeway/agent.sock
    stateDir: /var/lib/causeway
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
  spec.json: '{"members":1,"nodes":[],"onNodes":false,"token":"ogilvvaogrsssegysf4n7pdyuc","clientPort":7961,"peerPort":7962}'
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
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: cilium
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-handover
  namespace: causeway-system
---
apiVersion: v1
data:
  options.yaml: |
    agentUpdateStrategy:
      type: OnDelete
    aliasPodIPs: true
    aliases:
    - 10.192.0.0/12
    clusterID: 7
    clusterName: east
    cniBinDir: /home/kubernetes/bin
    cniConfDir: /etc/kubernetes/cni
    encryption: "off"
    flows:
      enabled: false
    gateway:
      addresses: nodes
      enabled: true
    globalDNS:
      mode: nodes
      skipDelegationCheck: true
      zones:
      - global.example.com
    image: registry.example.com/causeway/clustermesh:v1
    logLevel: debug
    members: 1
    metricsPort: 9964
    mode: chained
    namespace: causeway-system
    podCIDRs:
    - 10.244.0.0/16
    - fd00:10:244::/48
    routeByAddress: true
    serviceCIDRs:
    - 10.96.0.0/12
    - fd00:10:96::/112
    storageClass: fast
    storageSize: 4Gi
    storeToken: ogilvvaogrsssegysf4n7pdyuc
    transit:
      service: NodePort
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-install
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
        causeway.io/config: 448bc6cb391bc413a998f89818d944ff06dadf417cb066f2091ccf111035f7e0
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
            cpu: 50m
            memory: 256Mi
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
        - mountPath: /etc/kubernetes/cni
          name: cni-conf
      dnsPolicy: Default
      enableServiceLinks: false
      hostNetwork: true
      hostPID: true
      initContainers:
      - args:
        - prepare-node
        - --mode=chained
        - --pki=/var/lib/causeway/pki
        - --cni-bin-dir=/home/kubernetes/bin
        - --cni-conf-dir=/etc/kubernetes/cni
        - --authority=/authority
        command:
        - /clustermesh
        env:
        - name: CAUSEWAY_STAGE
          value: "true"
        image: registry.example.com/causeway/clustermesh:v1
        name: prepare
        resources: {}
        securityContext:
          privileged: true
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /var/lib/causeway
          name: state
        - mountPath: /authority
          name: shared-authority
          readOnly: true
        - mountPath: /home/kubernetes/bin
          name: cni-bin
        - mountPath: /etc/kubernetes/cni
          name: cni-conf
      nodeSelector:
        kubernetes.io/os: linux
      priorityClassName: system-node-critical
      serviceAccountName: causeway-agent
      terminationGracePeriodSeconds: 10
      tolerations:
      - operator: Exists
      volumes:
      - configMap:
          name: causeway-agent
        name: config
      - configMap:
          name: causeway-install
        name: install
      - name: shared-authority
        secret:
          defaultMode: 256
          secretName: causeway-authority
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
  updateStrategy:
    type: OnDelete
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
  replicas: 1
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
        - --listen-client=$(POD_IP):7961
        - --advertise-client=$(POD_NAME).causeway-etcd.causeway-system.svc:7961
        - --listen-peer=$(POD_IP):7962
        - --listen-health=127.0.0.1:7963
        - --initial-cluster=$(MEMBERS)
        - --initial-cluster-token=ogilvvaogrsssegysf4n7pdyuc
        - --resolve-pods-of=causeway-etcd.causeway-system
        command:
        - /clustermesh
        env:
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
            port: 7963
          periodSeconds: 10
          timeoutSeconds: 5
        name: etcd
        ports:
        - containerPort: 7961
          hostPort: 7961
          name: client
          protocol: TCP
        - containerPort: 7962
          hostPort: 7962
          name: peer
          protocol: TCP
        readinessProbe:
          failureThreshold: 3
          httpGet:
            host: 127.0.0.1
            path: /readyz
            port: 7963
          periodSeconds: 5
          timeoutSeconds: 5
        resources:
          requests:
            cpu: 100m
            memory: 128Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            add:
            - DAC_OVERRIDE
            drop:
            - ALL
          runAsUser: 0
        startupProbe:
          failureThreshold: 120
          httpGet:
            host: 127.0.0.1
            path: /livez
            port: 7963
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
      nodeSelector:
        kubernetes.io/os: linux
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
      - key: causeway.io/agent-not-ready
        operator: Exists
      - key: startup-taint.cluster-autoscaler.kubernetes.io/causeway
        operator: Exists
      - key: node.cilium.io/agent-not-ready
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
      storageClassName: fast
      volumeMode: Filesystem
