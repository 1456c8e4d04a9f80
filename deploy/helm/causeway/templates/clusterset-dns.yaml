{{/*
The DNS server for clusterset.local. It is not part of the controller, which uses the host
network and holds the CA.
*/}}
{{- if (.Values.clustersetDNS).enabled }}
{{- $pod := dict "root" $ "settings" .Values.controller "component" "dns" "tolerates" "none" }}
{{- $_ := set $pod "priority" "system-cluster-critical" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: causeway-dns
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "dns" | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-dns
  labels: {{- include "causeway.labels" "dns" | nindent 4 }}
rules:
- {apiGroups: [multicluster.x-k8s.io], resources: [serviceimports], verbs: [list, watch]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
- apiGroups: [apiextensions.k8s.io]
  resources: [customresourcedefinitions]
  resourceNames: [serviceimports.multicluster.x-k8s.io]
  verbs: [watch]
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-dns" "to" "causeway-dns" "component" "dns") }}
---
apiVersion: v1
kind: Service
metadata:
  name: causeway-dns
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "dns" | nindent 4 }}
spec:
  {{- with .Values.clustersetDNS.clusterIP }}
  clusterIP: {{ quote . }}
  {{- end }}
  selector: {{- include "causeway.selector" "dns" | nindent 4 }}
  ports:
  - {name: dns, port: 53, targetPort: dns, protocol: UDP}
  - {name: dns-tcp, port: 53, targetPort: dns-tcp, protocol: TCP}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: causeway-dns
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "dns" | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "causeway.selector" "dns" | nindent 6 }}
---
# Its pods are ordinary ones, which must leave a node that is not ready.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: causeway-dns
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "dns" | nindent 4 }}
spec:
  replicas: 2
  strategy: {type: RollingUpdate}
  selector:
    matchLabels: {{- include "causeway.selector" "dns" | nindent 6 }}
  template:
    metadata: {{- include "causeway.podMetadata" $pod | nindent 6 }}
    spec:
      {{- include "causeway.unprivilegedPod" $pod | nindent 6 }}
      serviceAccountName: causeway-dns
      # The search list then has the cluster's domain.
      dnsPolicy: ClusterFirst
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {{- include "causeway.selector" "dns" | nindent 12 }}
      containers:
      - name: dns
        {{- include "causeway.unprivilegedContainer" $pod | nindent 8 }}
        args: [dns, "--listen=:1053"]
        ports:
        - {name: dns, containerPort: 1053, protocol: UDP}
        - {name: dns-tcp, containerPort: 1053, protocol: TCP}
        readinessProbe:
          tcpSocket: {port: 1053}
          periodSeconds: 5
          timeoutSeconds: 5
{{- end }}
