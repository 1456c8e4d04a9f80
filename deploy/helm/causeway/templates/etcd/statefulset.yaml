{{/*
Causeway's etcd. It uses the host network, because the pod network depends on the agents, which
depend on etcd. Each member therefore needs its own node.
*/}}
{{- $ports := include "causeway.ports" . | fromYaml }}
{{- $etcd := .Values.etcd }}
{{- $token := $etcd.token | default .Release.Name }}
{{- $pod := dict "root" $ "settings" $etcd "component" "store" "priority" "system-cluster-critical" "tolerates" "startup" }}
# This gives the members DNS names. Clients connect to node IPs, which work without a pod network.
apiVersion: v1
kind: Service
metadata:
  name: causeway-etcd
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "store" | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "causeway.selector" "store" | nindent 4 }}
  ports:
  - {name: client, port: {{ $ports.etcdClient }}, targetPort: {{ $ports.etcdClient }}, protocol: TCP}
  - {name: peer, port: {{ $ports.etcdPeer }}, targetPort: {{ $ports.etcdPeer }}, protocol: TCP}
---
# One node at a time can be drained. The pods of the next budget are left out, because a pod with
# two budgets makes a drain fail instead of wait.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: causeway-etcd
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "store" | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "causeway.selector" "store" | nindent 6 }}
    matchExpressions:
    - {key: causeway.io/etcd-hold, operator: DoesNotExist}
---
# A drain waits for the members that the controller has marked.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: causeway-etcd-hold
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "store" | nindent 4 }}
spec:
  maxUnavailable: 0
  selector:
    matchLabels: {{- include "causeway.selector" "store" | nindent 6 }}
    matchExpressions:
    - {key: causeway.io/etcd-hold, operator: Exists}
---
# It has no replicas, because the controller scales it.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: causeway-etcd
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "store" | nindent 4 }}
spec:
  serviceName: causeway-etcd
  # No member is ready without a quorum.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  selector:
    matchLabels: {{- include "causeway.selector" "store" | nindent 6 }}
  template:
    metadata: {{- include "causeway.podMetadata" $pod | nindent 6 }}
    spec:
      {{- include "causeway.podSettings" $pod | nindent 6 }}
      serviceAccountName: causeway-etcd
      hostNetwork: true
      dnsPolicy: Default
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {{- include "causeway.selector" "store" | nindent 16 }}
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: topology.kubernetes.io/zone
              labelSelector:
                matchLabels: {{- include "causeway.selector" "store" | nindent 18 }}
      containers:
      - name: etcd
        {{- include "causeway.containerImage" . | nindent 8 }}
        command: [/clustermesh]
        args:
        - kvstore
        - --name=$(POD_NAME)
        - --data-dir=/var/lib/causeway-etcd/data
        - --cluster={{ .Values.clusterName }}
        - --pki=/var/lib/causeway/pki
        # Members and local agents use the names, and other clusters the addresses.
        - --listen-client=$(POD_IP):{{ $ports.etcdClient }}
        - --advertise-client=$(POD_NAME).causeway-etcd.{{ .Release.Namespace }}.svc:{{ $ports.etcdClient }}
        - --listen-peer=$(POD_IP):{{ $ports.etcdPeer }}
        - --listen-health=127.0.0.1:{{ $ports.etcdHealth }}
        # A list in the template would restart all members when it changes.
        - --initial-cluster=$(MEMBERS)
        - --initial-cluster-token={{ $token }}
        - --resolve-pods-of=causeway-etcd.{{ .Release.Namespace }}
        {{- if .Values.nodeCredentials }}
        - --node-credentials
        - --external-issuer
        {{- end }}
        env:
        {{- include "causeway.apiServerEnv" . | nindent 8 }}
        - name: POD_NAME
          valueFrom:
            fieldRef: {apiVersion: v1, fieldPath: metadata.name}
        - name: POD_IP
          valueFrom:
            fieldRef: {apiVersion: v1, fieldPath: status.podIP}
        - name: CAUSEWAY_ETCD_STATE
          value: causeway-etcd-state
        - name: MEMBERS
          valueFrom:
            configMapKeyRef: {name: causeway-etcd-state, key: members}
        # Members derive their quota from the volume at startup.
        - name: STORAGE
          value: size={{ $etcd.storageSize }}
        ports:
        - {name: client, containerPort: {{ $ports.etcdClient }}, hostPort: {{ $ports.etcdClient }}, protocol: TCP}
        - {name: peer, containerPort: {{ $ports.etcdPeer }}, hostPort: {{ $ports.etcdPeer }}, protocol: TCP}
        # A member that waits for the others is alive but not ready.
        startupProbe:
          httpGet: {host: 127.0.0.1, port: {{ $ports.etcdHealth }}, path: /livez}
          periodSeconds: 5
          failureThreshold: 120
        livenessProbe:
          httpGet: {host: 127.0.0.1, port: {{ $ports.etcdHealth }}, path: /livez}
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        readinessProbe:
          httpGet: {host: 127.0.0.1, port: {{ $ports.etcdHealth }}, path: /readyz}
          periodSeconds: 5
          timeoutSeconds: 5
          failureThreshold: 3
        resources: {{ $etcd.resources | default (dict "requests" (dict "cpu" "100m" "memory" "128Mi")) | toJson }}
        securityContext:
          runAsUser: 0
          allowPrivilegeEscalation: false
          # Another user may own the volume's root directory.
          capabilities: {drop: [ALL], add: [DAC_OVERRIDE]}
          {{- if not $etcd.storageClass }}
          # The data may be on the node's disk. This allows writing there, and grants no other privilege.
          seLinuxOptions: {type: spc_t}
          {{- end }}
        volumeMounts:
        - {name: data, mountPath: /var/lib/causeway-etcd}
        - {name: pki, mountPath: /var/lib/causeway/pki}
        - {name: authority, mountPath: /var/lib/causeway/pki/ca.crt, subPath: ca.crt, readOnly: true}
        - {name: authority, mountPath: /var/lib/causeway/pki/ca.key, subPath: ca.key, readOnly: true}
      volumes:
      # The member's certificate is issued at each start, and its key never reaches a disk.
      - name: pki
        emptyDir: {medium: Memory}
      - name: authority
        secret: {secretName: causeway-authority, defaultMode: 256}
  # The API server's defaults are spelled out. The list is atomic, so GitOps tools would report drift.
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
      labels: {{- include "causeway.labels" "store" | nindent 8 }}
    spec:
      accessModes: [ReadWriteOnce]
      volumeMode: Filesystem
      resources:
        requests:
          storage: {{ $etcd.storageSize }}
      {{- /* For the nodes' disks, "" opts out of the default class. */}}
      {{- if or $etcd.storageClass $etcd.nodes }}
      storageClassName: {{ quote $etcd.storageClass }}
      {{- end }}
---
# What the controller makes of etcd.
apiVersion: v1
kind: ConfigMap
metadata:
  name: causeway-etcd
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "store" | nindent 4 }}
data:
  spec.json: {{ include "causeway.etcdSpec" . | replace "\n" "" | quote }}

{{- define "causeway.etcdSpec" }}
{{- $ports := include "causeway.ports" . | fromYaml }}
{{- $onNodes := or .Values.etcd.nodes (and (eq .Values.mode "cni") (not .Values.etcd.storageClass)) }}
{
"members":{{ include "causeway.etcdMembers" . }},
"nodes":{{ .Values.etcd.nodes | default list | toStrings | toJson }},
"onNodes":{{ not (empty $onNodes) }},
"token":{{ .Values.etcd.token | default .Release.Name | toString | toJson }},
"clientPort":{{ $ports.etcdClient }},
"peerPort":{{ $ports.etcdPeer }}
}
{{- end }}
