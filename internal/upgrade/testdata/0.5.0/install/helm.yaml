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
    kubernetes:
      inCluster: true
    kvstore:
      endpoints: ["https://causeway-etcd-0.causeway-etcd.causeway-system.svc:7961","https://causeway-etcd-1.causeway-etcd.causeway-system.svc:7961","https://causeway-etcd-2.causeway-etcd.causeway-system.svc:7961","https://causeway-etcd-3.causeway-etcd.causeway-system.svc:7961","https://causeway-etcd-4.causeway-etcd.causeway-system.svc:7961"]
      caFile: /var/lib/causeway/pki/ca.crt
      certFile: /var/lib/causeway/pki/agent.crt
      keyFile: /var/lib/causeway/pki/agent.key
    encryption:
      mode: "off"
      cgroup: /sys/fs/cgroup/causeway/wireguard
    masquerade: {}
    metrics:
      listen: ":7964"
    proxy:
      cgroup: /sys/fs/cgroup/causeway/proxy
    logLevel: "info"
    socket: /run/causeway/agent.sock
    stateDir: /var/lib/causeway
    nodeAPI:
      namespace: "causeway-system"
      tokenFile: /var/run/secrets/causeway.io/token
    nodeCredentials:
      enabled: true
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
  spec.json: '{"members":5,"nodes":[],"onNodes":false,"token":"saved","clientPort":7961,"peerPort":7962}'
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
apiVersion: v1
data:
  values.json: '{"accessLog":false,"addressPool":[],"agent":{"nodeSelector":{},"podAnnotations":{},"podLabels":{},"priorityClassName":"","resources":{},"tolerations":[],"updateStrategy":{}},"aliasPodIPs":false,"aliases":[],"apiServer":{"host":"","port":"6443"},"authority":{"generate":true},"bigTCP":"","clusterID":7,"clusterLabels":{},"clusterName":"east","clustersetDNS":{"clusterIP":"","enabled":false},"cni":{"binDir":"","confDir":""},"controller":{"nodeSelector":{},"podAnnotations":{},"podLabels":{},"priorityClassName":"","replicas":2,"resources":{},"tolerations":[]},"createNamespace":false,"dashboards":{"annotations":{},"enabled":false,"labels":{"grafana_dashboard":"1"},"namespace":""},"encryption":"off","etcd":{"members":5,"nodeSelector":{},"nodes":[],"podAnnotations":{},"podLabels":{},"priorityClassName":"","resources":{},"storageClass":"fast","storageSize":"4Gi","token":"saved","tolerations":[]},"externalBackendCIDRs":[],"flows":{},"gateway":{"addresses":"loadbalancer","enabled":false,"ingressMode":"shared"},"globalDNS":{"acmeDomain":"","addresses":[],"annotations":{},"mode":"","nameServerPeers":[],"port":0,"probe":false,"rateLimit":0,"resolvers":[],"skipDelegationCheck":false,"ttl":"","zones":[]},"hubble":{},"image":"registry.example.com/causeway/clustermesh:v1","imagePullSecrets":[],"inspectionCA":{"issuer":"","secret":""},"limits":{},"logLevel":"info","masquerade":{},"metrics":{"labels":{},"podMonitor":false,"port":7964,"rules":false},"mode":"chained","mtu":0,"nodeCIDRs":{},"nodeCredentials":true,"podCIDRs":["10.244.0.0/16","fd00:10:244::/48"],"policy":{},"ports":{},"routeByAddress":"","routing":"","serviceCIDRs":["10.96.0.0/12","fd00:10:96::/112"],"setup":{"check":true,"skipVirtualNodes":false},"standby":false,"tlsInspection":{"enabled":false},"tracing":{},"transit":{"addresses":[],"annotations":{},"hub":false,"noProxy":"","proxy":"","proxyCASecret":"","proxySecret":"","service":"","servicePort":0,"tcpOnly":false},"ui":{"agentPort":0,"allowCIDRs":[],"allowGateways":false,"allowNamespaces":[],"basePath":"","enabled":false,"groupPrefix":"","groupsHeader":"","observers":[],"trustedProxies":[],"userHeader":"","userPrefix":""},"vxlanPort":0,"workloadIdentity":{"bundleEndpointPort":0,"bundleEndpointSecret":"","caIssuer":"","caSecret":"","csiDriver":"","dnsDomain":"","enabled":false,"granularity":"","jwt":{"issuer":"","port":0,"ttl":""},"kubeletDir":"","trustDomain":"","ttl":""}}'
kind: ConfigMap
metadata:
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "0"
  labels:
    app.kubernetes.io/component: setup
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-setup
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
        causeway.io/config: 688c72fa44918713ddf839d493000cc8c458098f66cc5659edc0cfad1eb44c12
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
        - --cni-conf-dir=/etc/cni/net.d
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
        - containerPort: 7964
          hostPort: 7964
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
        - mountPath: /etc/cni/net.d
          name: cni-conf
        - mountPath: /var/run/secrets/causeway.io
          name: node-api-token
          readOnly: true
      dnsPolicy: Default
      enableServiceLinks: false
      hostNetwork: true
      hostPID: true
      initContainers:
      - args:
        - prepare-node
        - --mode=chained
        - --pki=/var/lib/causeway/pki
        - --cni-bin-dir=/opt/cni/bin
        - --cni-conf-dir=/etc/cni/net.d
        - --node-credentials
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
        - mountPath: /opt/cni/bin
          name: cni-bin
        - mountPath: /etc/cni/net.d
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
          path: /opt/cni/bin
          type: Directory
        name: cni-bin
      - hostPath:
          path: /etc/cni/net.d
          type: Directory
        name: cni-conf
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
        - --initial-cluster-token=saved
        - --resolve-pods-of=causeway-etcd.causeway-system
        - --node-credentials
        - --external-issuer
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
