{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-agent
  namespace: {{ .Release.Namespace | quote }}
spec:
  minReadySeconds: 3
  selector:
    matchLabels:
      app.kubernetes.io/component: agent
      app.kubernetes.io/name: causeway
  template:
    metadata:
      annotations:
        causeway.io/config: {{ include "causeway.agentConfig" . | sha256sum | quote }}
        kubectl.kubernetes.io/default-container: agent
        {{- with (dig "agent" "podAnnotations" "" $.Values.AsMap) }}
        {{- range $key, $value := omit . "causeway.io/config" "kubectl.kubernetes.io/default-container" }}
        {{ quote $key }}: {{ toString $value | quote }}
        {{- end }}
        {{- end }}
      labels:
        app.kubernetes.io/component: agent
        app.kubernetes.io/name: causeway
        app.kubernetes.io/part-of: causeway
        {{- with (dig "agent" "podLabels" "" $.Values.AsMap) }}
        {{- range $key, $value := omit . "app.kubernetes.io/component" "app.kubernetes.io/name" "app.kubernetes.io/part-of" }}
        {{ quote $key }}: {{ toString $value | quote }}
        {{- end }}
        {{- end }}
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
        - --cni-conf-dir={{ (.Values.cni.confDir | default "/etc/cni/net.d") }}
        command:
        - /clustermesh
        env:
        {{- with .Values.apiServer.host }}
        - name: KUBERNETES_SERVICE_HOST
          value: {{ . | quote }}
        - name: KUBERNETES_SERVICE_PORT
          value: {{ $.Values.apiServer.port | quote }}
        {{- end }}
        - name: NODE_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: spec.nodeName
        - name: CAUSEWAY_DETECTED
          value: /etc/causeway-install/detected.yaml
        image: {{ include "causeway.image" . | quote }}
        {{- if include "causeway.image" . | regexMatch "^causeway/clustermesh(:[^@]*)?$" }}
        imagePullPolicy: Never
        {{- end }}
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
        {{- with int .Values.metrics.port }}
        ports:
        - containerPort: {{ . }}
          hostPort: {{ . }}
          name: metrics
          protocol: TCP
        {{- end }}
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
        {{- with (dig "agent" "resources" "" $.Values.AsMap) }}
        resources: {{ . | toJson }}
        {{- else }}
        resources: {"requests":{"cpu":"50m","memory":"256Mi"}}
        {{- end }}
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
        {{- if (and (.Values.workloadIdentity).enabled (ne (dig "workloadIdentity" "csiDriver" "" $.Values.AsMap) "none")) }}
        - mountPath: /var/lib/kubelet/pods
          mountPropagation: Bidirectional
          name: kubelet-pods
        {{- end }}
        {{- if (and (.Values.workloadIdentity).enabled (ne (dig "workloadIdentity" "csiDriver" "" $.Values.AsMap) "none")) }}
        - mountPath: /var/lib/kubelet/plugins_registry
          name: kubelet-plugins
        {{- end }}
        - mountPath: {{ (.Values.cni.confDir | default "/etc/cni/net.d") | quote }}
          name: cni-conf
        {{- range include "causeway.flowMounts" . | fromYamlArray }}
        - {{ toJson . }}
        {{- end }}
        {{- if (or .Values.nodeCredentials (.Values.workloadIdentity).enabled (.Values.tlsInspection).enabled) }}
        - mountPath: /var/run/secrets/causeway.io
          name: node-api-token
          readOnly: true
        {{- end }}
      dnsPolicy: Default
      enableServiceLinks: false
      hostNetwork: true
      hostPID: true
      {{- with (dig "imagePullSecrets" "" $.Values.AsMap) }}
      imagePullSecrets: {{ . | toJson }}
      {{- end }}
      initContainers:
      - args:
        - prepare-node
        - --mode={{ .Values.mode }}
        - --pki=/var/lib/causeway/pki
        - --cni-bin-dir={{ (include "causeway.cniBinDir" . | default "/opt/cni/bin") }}
        - --cni-conf-dir={{ (.Values.cni.confDir | default "/etc/cni/net.d") }}
        {{- if .Values.nodeCredentials }}
        - --node-credentials
        {{- end }}
        {{- if not .Values.nodeCredentials }}
        - --authority=/authority
        {{- end }}
        command:
        - /clustermesh
        env:
        - name: CAUSEWAY_STAGE
          value: "true"
        image: {{ include "causeway.image" . | quote }}
        {{- if include "causeway.image" . | regexMatch "^causeway/clustermesh(:[^@]*)?$" }}
        imagePullPolicy: Never
        {{- end }}
        name: prepare
        {{- with (dig "agent" "resources" "" $.Values.AsMap) }}
        resources: {{ . | toJson }}
        {{- else }}
        resources: {}
        {{- end }}
        securityContext:
          privileged: true
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /var/lib/causeway
          name: state
        {{- if not .Values.nodeCredentials }}
        - mountPath: /authority
          name: shared-authority
          readOnly: true
        {{- end }}
        - mountPath: {{ (include "causeway.cniBinDir" . | default "/opt/cni/bin") | quote }}
          name: cni-bin
        - mountPath: {{ (.Values.cni.confDir | default "/etc/cni/net.d") | quote }}
          name: cni-conf
      {{- with (dig "agent" "nodeSelector" "" $.Values.AsMap) }}
      nodeSelector: {{ merge (fromJson `{"kubernetes.io/os":"linux"}`) . | toJson }}
      {{- else }}
      nodeSelector: {"kubernetes.io/os":"linux"}
      {{- end }}
      {{- with (dig "agent" "priorityClassName" "" $.Values.AsMap) }}
      priorityClassName: {{ . | toJson }}
      {{- else }}
      priorityClassName: "system-node-critical"
      {{- end }}
      serviceAccountName: causeway-agent
      terminationGracePeriodSeconds: 10
      {{- with (dig "agent" "tolerations" "" $.Values.AsMap) }}
      tolerations: {{ concat (include "causeway.tolerations" . | fromJsonArray) . | toJson }}
      {{- else }}
      tolerations: [{"operator":"Exists"}]
      {{- end }}
      volumes:
      - configMap:
          name: causeway-agent
        name: config
      - configMap:
          name: causeway-install
        name: install
      {{- if not .Values.nodeCredentials }}
      - name: shared-authority
        secret:
          defaultMode: 256
          secretName: causeway-authority
      {{- end }}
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
      {{- if (and (.Values.workloadIdentity).enabled (ne (dig "workloadIdentity" "csiDriver" "" $.Values.AsMap) "none")) }}
      - hostPath:
          path: {{ (dig "workloadIdentity" "kubeletDir" "" $.Values.AsMap) | default "/var/lib/kubelet" }}/pods
          type: DirectoryOrCreate
        name: kubelet-pods
      {{- end }}
      {{- if (and (.Values.workloadIdentity).enabled (ne (dig "workloadIdentity" "csiDriver" "" $.Values.AsMap) "none")) }}
      - hostPath:
          path: {{ (dig "workloadIdentity" "kubeletDir" "" $.Values.AsMap) | default "/var/lib/kubelet" }}/plugins_registry
          type: DirectoryOrCreate
        name: kubelet-plugins
      {{- end }}
      - hostPath:
          path: {{ (include "causeway.cniBinDir" . | default "/opt/cni/bin") | quote }}
          type: {{ ternary "Directory" "DirectoryOrCreate" (or (eq .Values.mode "chained") (ne (include "causeway.cniBinDir" . | default "/opt/cni/bin") "/opt/cni/bin")) }}
        name: cni-bin
      - hostPath:
          path: {{ (.Values.cni.confDir | default "/etc/cni/net.d") | quote }}
          type: {{ ternary "Directory" "DirectoryOrCreate" (or (eq .Values.mode "chained") (ne (.Values.cni.confDir | default "/etc/cni/net.d") "/etc/cni/net.d")) }}
        name: cni-conf
      {{- range include "causeway.flowVolumes" . | fromYamlArray }}
      - {{ toJson . }}
      {{- end }}
      {{- if (or .Values.nodeCredentials (.Values.workloadIdentity).enabled (.Values.tlsInspection).enabled) }}
      - name: node-api-token
        projected:
          sources:
          - serviceAccountToken:
              audience: causeway-controller
              expirationSeconds: 3600
              path: token
      {{- end }}
  updateStrategy: {{ include "causeway.updateStrategy" . }}
