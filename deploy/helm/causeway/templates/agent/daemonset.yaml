{{/*
The agents are privileged, because no set of capabilities gives access to /dev/net/tun, to
mounting bpffs on the node, and to the node's cgroups. The L7 proxy and userspace WireGuard run
in those cgroups and in the host's PID namespace. They outlive the agent's container, so
replacing the pod interrupts no traffic.
*/}}
{{- $pod := dict "root" $ "settings" .Values.agent "component" "agent" "priority" "system-node-critical" "tolerates" "all" }}

{{- /* Agents read their configuration only at startup, so a change must replace the pods. */}}
{{- $_ := set $pod "annotations" (dict
  "causeway.io/config" (include "causeway.agentConfig" . | sha256sum)
  "kubectl.kubernetes.io/default-container" "agent") }}

{{- $strategy := (.Values.agent).updateStrategy | default dict }}
{{- $binDir := include "causeway.cniBinDir" . }}
{{- $confDir := include "causeway.cniConfDir" . }}
{{- $probe := list "/clustermesh" "node" "list" "--output=json" "--node=" "--" | toJson }}
{{- $flowFile := (((.Values.flows).export).file).path }}

{{- /* The user's Secrets, by the names of their volumes. */}}
{{- $otlp := ((.Values.flows).export).otlp | default dict }}
{{- $secrets := dict
  "otlp-ca" (and $otlp.endpoint $otlp.caSecret)
  "otlp-cert" (and $otlp.endpoint $otlp.certSecret)
  "otlp-headers" (and $otlp.endpoint $otlp.headersSecret)
  "trace-ca" (.Values.tracing).caSecret
  "transit-proxy" (.Values.transit).proxySecret
  "transit-proxy-ca" (.Values.transit).proxyCASecret }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: causeway-agent
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "agent" | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "causeway.selector" "agent" | nindent 6 }}
  # The other agents learn of a new agent's changes before the next one is replaced.
  minReadySeconds: 3
  updateStrategy:
    {{- if eq (toString $strategy.type) "OnDelete" }}
    type: OnDelete
    {{- else }}
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: {{ ($strategy.rollingUpdate).maxUnavailable | default "10%" | toJson }}
    {{- end }}
  template:
    metadata: {{- include "causeway.podMetadata" $pod | nindent 6 }}
    spec:
      {{- include "causeway.podSettings" $pod | nindent 6 }}
      serviceAccountName: causeway-agent
      hostNetwork: true
      hostPID: true
      dnsPolicy: Default
      terminationGracePeriodSeconds: 10
      affinity: {{- .Files.Get "generated/agent-affinity.yaml" | trim | nindent 8 }}
      initContainers:
      - name: prepare
        {{- include "causeway.containerImage" . | nindent 8 }}
        command: [/clustermesh]
        args:
        - prepare-node
        - --mode={{ .Values.mode }}
        - --pki=/var/lib/causeway/pki
        - --cni-bin-dir={{ $binDir }}
        - --cni-conf-dir={{ $confDir }}
        {{- if .Values.nodeCredentials }}
        - --node-credentials
        {{- else }}
        - --authority=/authority
        {{- end }}
        env:
        - {name: CAUSEWAY_STAGE, value: "true"}
        # A namespace with a quota rejects the pod unless every container has resources.
        resources: {{ (.Values.agent).resources | default dict | toJson }}
        # SELinux blocks unprivileged writes to the node.
        securityContext: {privileged: true}
        volumeMounts:
        - {name: state, mountPath: /var/lib/causeway}
        {{- if not .Values.nodeCredentials }}
        - {name: shared-authority, mountPath: /authority, readOnly: true}
        {{- end }}
        - {name: cni-bin, mountPath: {{ quote $binDir }}}
        - {name: cni-conf, mountPath: {{ quote $confDir }}}
      containers:
      - name: agent
        {{- include "causeway.containerImage" . | nindent 8 }}
        command: [/clustermesh]
        args:
        - agent
        - --config=/etc/causeway/agent.yaml
        - --cni-conf-dir={{ $confDir }}
        env:
        {{- include "causeway.apiServerEnv" . | nindent 8 }}
        - name: NODE_NAME
          valueFrom:
            fieldRef: {apiVersion: v1, fieldPath: spec.nodeName}
        - name: CAUSEWAY_DETECTED
          value: /etc/causeway-install/detected.yaml
        {{- with int .Values.metrics.port }}
        ports:
        - {name: metrics, containerPort: {{ . }}, hostPort: {{ . }}, protocol: TCP}
        {{- end }}
        # An agent that waits for etcd, as in a new cluster, counts as alive.
        startupProbe:
          exec: {command: {{ $probe }}}
          periodSeconds: 5
          timeoutSeconds: 5
          failureThreshold: 240
        livenessProbe:
          exec: {command: {{ $probe }}}
          periodSeconds: 30
          timeoutSeconds: 10
          failureThreshold: 4
        readinessProbe:
          exec: {command: {{ $probe }}}
          periodSeconds: 15
          timeoutSeconds: 10
          failureThreshold: 2
        resources: {{ (.Values.agent).resources | default (dict "requests" (dict "cpu" "50m" "memory" "256Mi")) | toJson }}
        securityContext: {privileged: true}
        volumeMounts:
        - {name: config, mountPath: /etc/causeway, readOnly: true}
        - {name: install, mountPath: /etc/causeway-install, readOnly: true}
        - {name: bpf, mountPath: /sys/fs/bpf, mountPropagation: Bidirectional}
        - {name: cgroup, mountPath: /sys/fs/cgroup, mountPropagation: HostToContainer}
        - {name: run, mountPath: /run/causeway}
        - {name: netns, mountPath: /run/netns, mountPropagation: HostToContainer}
        - {name: wireguard, mountPath: /var/run/wireguard}
        - {name: state, mountPath: /var/lib/causeway}
        {{- if include "causeway.csiDriver" . }}
        - {name: kubelet-pods, mountPath: /var/lib/kubelet/pods, mountPropagation: Bidirectional}
        - {name: kubelet-plugins, mountPath: /var/lib/kubelet/plugins_registry}
        {{- end }}
        - {name: cni-conf, mountPath: {{ quote $confDir }}}
        {{- with $flowFile }}
        # Below /host, it cannot hide another mount.
        - {name: flow-export, mountPath: {{ print "/host" (dir .) | quote }}}
        {{- end }}
        {{- range $volume, $secret := $secrets }}
        {{- if $secret }}
        - {name: {{ $volume }}, mountPath: /etc/causeway-secrets/{{ $volume }}, readOnly: true}
        {{- end }}
        {{- end }}
        {{- if include "causeway.hasNodeAPI" . }}
        - {name: node-api-token, mountPath: /var/run/secrets/causeway.io, readOnly: true}
        {{- end }}
      volumes:
      - name: config
        configMap: {name: causeway-agent}
      # The setup Job creates this one, so agents start only after it has accepted the release.
      - name: install
        configMap: {name: causeway-install}
      {{- if not .Values.nodeCredentials }}
      - name: shared-authority
        secret: {secretName: causeway-authority, defaultMode: 256}
      {{- end }}
      # Pins outlive the agent, which mounts bpffs if needed.
      - name: bpf
        hostPath: {path: /sys/fs/bpf, type: DirectoryOrCreate}
      # For socket load balancing, and for the processes that outlive the agent.
      - name: cgroup
        hostPath: {path: /sys/fs/cgroup, type: Directory}
      # The agent's socket, for the CNI plugin.
      - name: run
        hostPath: {path: /run/causeway, type: DirectoryOrCreate}
      - name: netns
        hostPath: {path: /run/netns, type: DirectoryOrCreate}
      # The sockets of userspace WireGuard.
      - name: wireguard
        hostPath: {path: /run/wireguard, type: DirectoryOrCreate}
      - name: state
        hostPath: {path: /var/lib/causeway, type: DirectoryOrCreate}
      {{- if include "causeway.csiDriver" . }}
      # These are created if missing, so that a wrong directory cannot keep the cluster from starting.
      - name: kubelet-pods
        hostPath: {path: {{ include "causeway.kubeletDir" . }}/pods, type: DirectoryOrCreate}
      - name: kubelet-plugins
        hostPath: {path: {{ include "causeway.kubeletDir" . }}/plugins_registry, type: DirectoryOrCreate}
      {{- end }}
      - name: cni-bin
        hostPath: {path: {{ quote $binDir }}, type: {{ include "causeway.cniDirType" (list $ $binDir "/opt/cni/bin") }}}
      - name: cni-conf
        hostPath: {path: {{ quote $confDir }}, type: {{ include "causeway.cniDirType" (list $ $confDir "/etc/cni/net.d") }}}
      {{- with $flowFile }}
      - name: flow-export
        hostPath: {path: {{ dir . | quote }}, type: DirectoryOrCreate}
      {{- end }}
      {{- /* A missing Secret must stop only its feature, and not the node's network. */}}
      {{- range $volume, $secret := $secrets }}
      {{- if $secret }}
      - name: {{ $volume }}
        secret: {secretName: {{ quote $secret }}, optional: true, defaultMode: 256}
      {{- end }}
      {{- end }}
      {{- if include "causeway.hasNodeAPI" . }}
      - name: node-api-token
        projected:
          sources:
          - serviceAccountToken: {audience: causeway-controller, expirationSeconds: 3600, path: token}
      {{- end }}
