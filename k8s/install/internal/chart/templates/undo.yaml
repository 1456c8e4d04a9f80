{{/*
This DaemonSet cleans the nodes during an uninstall. Its first step restores the CNI configuration, so
that pods start without agents. The second waits for the agent to stop, and removes its kernel state,
which would otherwise send connections to stale backends of global Services until the node reboots.

The last container repeats the steps when it stops, in case the agent was only restarting. Nothing may
depend on that: a slow node deletes the pod before that container has started.
*/}}
{{- $pod := dict "root" $ "settings" .Values.agent "component" "undo" "priority" "system-node-critical" "tolerates" "all" }}
{{- $binDir := include "causeway.cniBinDir" . }}
{{- $confDir := include "causeway.cniConfDir" . }}

{{- $command := list "/clustermesh" "prepare-node" "--undo" (print "--mode=" .Values.mode) }}
{{- $command = concat $command (list (print "--cni-conf-dir=" $confDir) (print "--cni-bin-dir=" $binDir)) }}
{{- if eq .Values.mode "cni" }}
  {{- $command = append $command "--if-other" }}
{{- end }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: causeway-undo
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "undo" | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "causeway.selector" "undo" | nindent 6 }}
  # Nodes forward for each other's proxies, so they must drain together.
  updateStrategy:
    rollingUpdate: {maxUnavailable: 100%}
  template:
    metadata: {{- include "causeway.podMetadata" $pod | nindent 6 }}
    spec:
      {{- include "causeway.podSettings" $pod | nindent 6 }}
      automountServiceAccountToken: false
      hostNetwork: true
      # It must find the pods' sockets.
      hostPID: true
      affinity: {{- .Files.Get "generated/agent-affinity.yaml" | trim | nindent 8 }}
      initContainers:
      - name: undo
        command: {{ toJson $command }}
        {{- include "causeway.undoContainer" (dict "root" $) | nindent 8 }}
      {{- if not .Undo.OnlyCNI }}
      {{- $command = append $command "--data-path" }}
      {{- if and .Undo.Purge .Values.etcd.nodes }}
        {{- $command = append $command (print "--store-data=" .Values.etcd.token) }}
      {{- end }}
      - name: clean
        command: {{ toJson $command }}
        {{- include "causeway.undoContainer" (dict "root" $ "reports" true) | nindent 8 }}
      {{- end }}
      containers:
      - name: stay
        command: {{ append $command "--stay" | toJson }}
        {{- include "causeway.undoContainer" (dict "root" $) | nindent 8 }}
      volumes:
      - name: bpf
        hostPath: {path: /sys/fs/bpf, type: DirectoryOrCreate}
      - name: cgroup
        hostPath: {path: /sys/fs/cgroup, type: Directory}
      - name: run
        hostPath: {path: /run/causeway, type: DirectoryOrCreate}
      - name: state
        hostPath: {path: /var/lib/causeway, type: DirectoryOrCreate}
      {{- if include "causeway.csiDriver" . }}
      - name: kubelet-pods
        hostPath: {path: {{ include "causeway.kubeletDir" . }}/pods, type: DirectoryOrCreate}
      {{- end }}
      # It has no type, because a wrong directory must not block the rest.
      - name: cni-bin
        hostPath: {path: {{ quote $binDir }}, type: ""}
      - name: cni-conf
        hostPath: {path: {{ quote $confDir }}, type: {{ include "causeway.cniDirType" (list $ $confDir "/etc/cni/net.d") }}}

{{- define "causeway.undoContainer" -}}
{{ include "causeway.containerImage" .root }}
resources: {{ .root.Values.agent.resources | toJson }}
securityContext: {privileged: true}
env:
{{- if .reports }}
- {name: CAUSEWAY_REPORT, value: /dev/termination-log}
{{- end }}
{{- if .root.Undo.Purge }}
- {name: CAUSEWAY_PURGE, value: "true"}
{{- end }}
volumeMounts:
- {name: bpf, mountPath: /sys/fs/bpf}
- {name: cgroup, mountPath: /sys/fs/cgroup}
- {name: run, mountPath: /run/causeway}
- {name: state, mountPath: /var/lib/causeway}
{{- if include "causeway.csiDriver" .root }}
# It unmounts the SVID volumes.
- {name: kubelet-pods, mountPath: /var/lib/kubelet/pods, mountPropagation: Bidirectional}
{{- end }}
- {name: cni-bin, mountPath: {{ include "causeway.cniBinDir" .root | quote }}}
- {name: cni-conf, mountPath: {{ include "causeway.cniConfDir" .root | quote }}}
{{- end }}
