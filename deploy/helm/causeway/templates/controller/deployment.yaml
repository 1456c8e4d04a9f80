{{/*
The controller always runs, also to clean up after a feature that an upgrade has disabled. It
uses the host network, so that it depends on neither agents nor network policy. It declares no
port, because replicas on one node share that of the node API.
*/}}
{{- $pod := dict "root" $ "settings" .Values.controller "component" "controller" "tolerates" "startup" }}
{{- $_ := set $pod "priority" "system-cluster-critical" }}
{{- $usesVault := include "causeway.issuers" . | contains "vault" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: causeway-controller
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
spec:
  replicas: {{ (.Values.controller).replicas | int | default 2 }}
  strategy: {type: RollingUpdate}
  selector:
    matchLabels: {{- include "causeway.selector" "controller" | nindent 6 }}
  template:
    metadata: {{- include "causeway.podMetadata" $pod | nindent 6 }}
    spec:
      {{- include "causeway.unprivilegedPod" $pod | nindent 6 }}
      serviceAccountName: causeway-controller
      hostNetwork: true
      dnsPolicy: Default
      # etcd's nodes have the CA key already, but spreading the replicas weighs more.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "causeway.selector" "controller" | nindent 18 }}
        podAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 50
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "causeway.selector" "store" | nindent 18 }}
      containers:
      - name: controller
        {{- include "causeway.unprivilegedContainer" $pod | nindent 8 }}
        args:
        {{- include "causeway.controllerCommand" . | nindent 8 }}
        - --health-socket=/run/controller/health.sock
        - --cluster={{ .Values.clusterName }}
        - --chained={{ eq .Values.mode "chained" }}
        {{- include "causeway.featureFlags" . | indent 8 }}
        {{- include "causeway.controllerFlags" . | indent 8 }}
        env:
        {{- include "causeway.apiServerEnv" . | nindent 8 }}
        - name: CAUSEWAY_ETCD_STATE
          value: causeway-etcd-state
        # It is always set, because the installer recognizes a supported version by it.
        - name: CAUSEWAY_EXTERNAL_BACKEND_CIDRS
          value: {{ .Values.externalBackendCIDRs | default list | join "," | default "none" | quote }}
        {{- if include "causeway.hasNodeAPI" . }}
        - name: NODE_API_IP
          valueFrom:
            fieldRef: {apiVersion: v1, fieldPath: status.podIP}
        {{- end }}
        readinessProbe:
          exec:
            command: [/clustermesh, controller, ready, --health-socket=/run/controller/health.sock]
          periodSeconds: 10
          timeoutSeconds: 10
        volumeMounts:
        # Without subPath, a replaced CA reaches the running pod.
        - {name: authority, mountPath: /authority, readOnly: true}
        - {name: health, mountPath: /run/controller}
        {{- if $usesVault }}
        - {name: vault-token, mountPath: /var/run/secrets/vault, readOnly: true}
        {{- end }}
      volumes:
      - name: authority
        secret: {secretName: causeway-authority, defaultMode: 288}
      # cluster-autoscaler does not remove a node that has an emptyDir on disk.
      - name: health
        emptyDir: {medium: Memory}
      {{- if $usesVault }}
      # Only Vault accepts this token.
      - name: vault-token
        projected:
          sources:
          - serviceAccountToken: {audience: vault, expirationSeconds: 600, path: token}
      {{- end }}
