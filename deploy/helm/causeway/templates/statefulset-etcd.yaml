{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  labels:
    app.kubernetes.io/component: store
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-etcd
  namespace: {{ .Release.Namespace | quote }}
spec:
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/component: store
      app.kubernetes.io/name: causeway
  serviceName: causeway-etcd
  template:
    metadata:
      {{- with (dig "etcd" "podAnnotations" "" $.Values.AsMap) }}
      annotations:
      {{- range $key, $value := omit . }}
        {{ quote $key }}: {{ toString $value | quote }}
      {{- end }}
      {{- end }}
      labels:
        app.kubernetes.io/component: store
        app.kubernetes.io/name: causeway
        app.kubernetes.io/part-of: causeway
        {{- with (dig "etcd" "podLabels" "" $.Values.AsMap) }}
        {{- range $key, $value := omit . "app.kubernetes.io/component" "app.kubernetes.io/name" "app.kubernetes.io/part-of" }}
        {{ quote $key }}: {{ toString $value | quote }}
        {{- end }}
        {{- end }}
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
        - --cluster={{ required "clusterName is required: set it to the cluster's name in the mesh" .Values.clusterName }}
        - --pki=/var/lib/causeway/pki
        - --listen-client=$(POD_IP):{{ ((dig "ports" "etcdClient" "" $.Values.AsMap) | int | default 7961) }}
        - --advertise-client=$(POD_NAME).causeway-etcd.{{ .Release.Namespace }}.svc:{{ ((dig "ports" "etcdClient" "" $.Values.AsMap) | int | default 7961) }}
        - --listen-peer=$(POD_IP):{{ ((dig "ports" "etcdPeer" "" $.Values.AsMap) | int | default 7962) }}
        - --listen-health=127.0.0.1:{{ ((dig "ports" "etcdHealth" "" $.Values.AsMap) | int | default 7963) }}
        - --initial-cluster=$(MEMBERS)
        - --initial-cluster-token={{ default .Release.Name .Values.etcd.token }}
        - --resolve-pods-of=causeway-etcd.{{ .Release.Namespace }}
        {{- if .Values.nodeCredentials }}
        - --node-credentials
        - --external-issuer
        {{- end }}
        command:
        - /clustermesh
        env:
        {{- with .Values.apiServer.host }}
        - name: KUBERNETES_SERVICE_HOST
          value: {{ . | quote }}
        - name: KUBERNETES_SERVICE_PORT
          value: {{ $.Values.apiServer.port | quote }}
        {{- end }}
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
          value: size={{ .Values.etcd.storageSize }}
        image: {{ include "causeway.image" . | quote }}
        {{- if include "causeway.image" . | regexMatch "^causeway/clustermesh(:[^@]*)?$" }}
        imagePullPolicy: Never
        {{- end }}
        livenessProbe:
          failureThreshold: 6
          httpGet:
            host: 127.0.0.1
            path: /livez
            port: {{ ((dig "ports" "etcdHealth" "" $.Values.AsMap) | int | default 7963) }}
          periodSeconds: 10
          timeoutSeconds: 5
        name: etcd
        ports:
        - containerPort: {{ ((dig "ports" "etcdClient" "" $.Values.AsMap) | int | default 7961) }}
          hostPort: {{ ((dig "ports" "etcdClient" "" $.Values.AsMap) | int | default 7961) }}
          name: client
          protocol: TCP
        - containerPort: {{ ((dig "ports" "etcdPeer" "" $.Values.AsMap) | int | default 7962) }}
          hostPort: {{ ((dig "ports" "etcdPeer" "" $.Values.AsMap) | int | default 7962) }}
          name: peer
          protocol: TCP
        readinessProbe:
          failureThreshold: 3
          httpGet:
            host: 127.0.0.1
            path: /readyz
            port: {{ ((dig "ports" "etcdHealth" "" $.Values.AsMap) | int | default 7963) }}
          periodSeconds: 5
          timeoutSeconds: 5
        {{- with (dig "etcd" "resources" "" $.Values.AsMap) }}
        resources: {{ . | toJson }}
        {{- else }}
        resources: {"requests":{"cpu":"100m","memory":"128Mi"}}
        {{- end }}
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            add:
            - DAC_OVERRIDE
            drop:
            - ALL
          runAsUser: 0
          {{- if not .Values.etcd.storageClass }}
          seLinuxOptions:
            type: spc_t
          {{- end }}
        startupProbe:
          failureThreshold: 120
          httpGet:
            host: 127.0.0.1
            path: /livez
            port: {{ ((dig "ports" "etcdHealth" "" $.Values.AsMap) | int | default 7963) }}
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
      {{- with (dig "imagePullSecrets" "" $.Values.AsMap) }}
      imagePullSecrets: {{ . | toJson }}
      {{- end }}
      {{- with (dig "etcd" "nodeSelector" "" $.Values.AsMap) }}
      nodeSelector: {{ merge (fromJson `{"kubernetes.io/os":"linux"}`) . | toJson }}
      {{- else }}
      nodeSelector: {"kubernetes.io/os":"linux"}
      {{- end }}
      {{- with (dig "etcd" "priorityClassName" "" $.Values.AsMap) }}
      priorityClassName: {{ . | toJson }}
      {{- else }}
      priorityClassName: "system-cluster-critical"
      {{- end }}
      serviceAccountName: causeway-etcd
      {{- with (dig "etcd" "tolerations" "" $.Values.AsMap) }}
      tolerations: {{ concat (include "causeway.tolerations" . | fromJsonArray) . | toJson }}
      {{- else }}
      tolerations: [{"effect":"NoSchedule","key":"node.kubernetes.io/not-ready","operator":"Exists"},{"effect":"NoSchedule","key":"node.kubernetes.io/network-unavailable","operator":"Exists"},{"effect":"NoSchedule","key":"node.cloudprovider.kubernetes.io/uninitialized","operator":"Exists"},{"effect":"NoSchedule","key":"node-role.kubernetes.io/control-plane","operator":"Exists"},{"key":"causeway.io/agent-not-ready","operator":"Exists"},{"key":"startup-taint.cluster-autoscaler.kubernetes.io/causeway","operator":"Exists"},{"key":"node.cilium.io/agent-not-ready","operator":"Exists"}]
      {{- end }}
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
          storage: {{ .Values.etcd.storageSize }}
      {{- if or .Values.etcd.storageClass .Values.etcd.nodes }}
      storageClassName: {{ .Values.etcd.storageClass | quote }}
      {{- end }}
      volumeMode: Filesystem
