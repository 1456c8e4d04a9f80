{{/* The shared web UI. */}}
{{- if (.Values.ui).enabled }}
{{- $ui := .Values.ui }}
{{- $agentPort := include "causeway.uiAgentPort" . }}
{{- $pod := dict "root" $ "settings" .Values.controller "component" "ui" "tolerates" "none" }}
# The controller owns the data. The Secret is here because RBAC cannot restrict "create" to one
# name.
apiVersion: v1
kind: Secret
metadata:
  name: causeway-ui-tls
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: causeway-ui-tls
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "controller" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [secrets], resourceNames: [causeway-ui-tls], verbs: [get, patch]}
---
{{ include "causeway.binding" (dict "root" $ "Role" "causeway-ui-tls" "to" "causeway-controller") }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: causeway-ui
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "ui" | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-ui
  labels: {{- include "causeway.labels" "ui" | nindent 4 }}
rules:
# Reviews are questions, and are not stored.
- {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
- {apiGroups: [authorization.k8s.io], resources: [subjectaccessreviews], verbs: [create]}
- {apiGroups: [""], resources: [namespaces], verbs: [list]}
# The tickets of "clustermesh observe".
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests], verbs: [get]}
---
{{ include "causeway.binding" (dict "root" $ "ClusterRole" "causeway-ui" "to" "causeway-ui" "component" "ui") }}
---
# The UI falls back to this Service. One agent should respond, since each has its own status.
apiVersion: v1
kind: Service
metadata:
  name: causeway-ui-agents
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "agent" | nindent 4 }}
spec:
  ipFamilyPolicy: PreferDualStack
  sessionAffinity: ClientIP
  selector: {{- include "causeway.selector" "agent" | nindent 4 }}
  ports:
  - {name: api, port: {{ $agentPort }}, targetPort: {{ $agentPort }}, protocol: TCP}
---
# Flows have their own port, because the API server's service proxy would pass on a user's identity
# headers from an address that may be trusted.
apiVersion: v1
kind: Service
metadata:
  name: causeway-ui
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "ui" | nindent 4 }}
spec:
  ipFamilyPolicy: PreferDualStack
  selector: {{- include "causeway.selector" "ui" | nindent 4 }}
  ports:
  - {name: http, port: 80, targetPort: 8080, protocol: TCP}
  - {name: flows, port: 8443, targetPort: 8443, protocol: TCP}
---
# The policy comes before the pod, which is thus never open.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: causeway-ui
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "ui" | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "causeway.selector" "ui" | nindent 6 }}
  policyTypes: [Ingress]
  {{- /* A rule with an empty list of sources would admit everyone. */}}
  {{- $hasSources := or $ui.allowNamespaces $ui.allowCIDRs $ui.allowGateways }}
  {{- if or $hasSources $ui.observers }}
  ingress:
  {{- end }}
  {{- if $hasSources }}
  - ports: [{port: 8080, protocol: TCP}]
    from:
    {{- range $ui.allowNamespaces }}
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: {{ quote . }}}
    {{- end }}
    {{- range $ui.allowCIDRs }}
    - ipBlock: {cidr: {{ quote . }}}
    {{- end }}
    {{- if $ui.allowGateways }}
    - namespaceSelector:
        matchLabels: {causeway.io/entity: ingress}
    {{- end }}
  {{- end }}
  {{- if $ui.observers }}
  # The API server may connect from anywhere.
  - ports: [{port: 8443, protocol: TCP}]
  {{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: causeway-ui
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "ui" | nindent 4 }}
spec:
  replicas: 1
  strategy: {type: RollingUpdate}
  selector:
    matchLabels: {{- include "causeway.selector" "ui" | nindent 6 }}
  template:
    metadata: {{- include "causeway.podMetadata" $pod | nindent 6 }}
    spec:
      {{- include "causeway.unprivilegedPod" $pod | nindent 6 }}
      serviceAccountName: causeway-ui
      dnsPolicy: ClusterFirst
      containers:
      - name: ui
        {{- include "causeway.unprivilegedContainer" $pod | nindent 8 }}
        args:
        - shared-ui
        - --cluster={{ .Values.clusterName }}
        - --listen=:8080
        - --flows-listen=:8443
        - --agents=$(NODE_IP),causeway-ui-agents.{{ .Release.Namespace }}.svc
        - --agent-port={{ $agentPort }}
        - --certs=/etc/causeway-ui
        {{- include "causeway.uiFlags" . | indent 8 }}
        {{- range $ui.trustedProxies }}
        - {{ print "--trusted-proxies=" . | quote }}
        {{- end }}
        env:
        - name: NODE_IP
          valueFrom:
            fieldRef: {apiVersion: v1, fieldPath: status.hostIP}
        ports:
        - {name: http, containerPort: 8080, protocol: TCP}
        - {name: flows, containerPort: 8443, protocol: TCP}
        readinessProbe:
          tcpSocket: {port: 8080}
          periodSeconds: 10
          timeoutSeconds: 5
        volumeMounts:
        - {name: certs, mountPath: /etc/causeway-ui, readOnly: true}
      volumes:
      - name: certs
        secret:
          secretName: causeway-ui-tls
          defaultMode: 288
          # With items, the pod starts only when the controller has filled the Secret.
          items:
          - {key: ca.crt, path: ca.crt}
          - {key: tls.crt, path: tls.crt}
          - {key: tls.key, path: tls.key}
{{- if $ui.observers }}
---
# Its users can read flows through the UI.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: causeway-observer
  labels: {{- include "causeway.labels" "ui" | nindent 4 }}
rules:
- {apiGroups: [""], resources: [services/proxy], resourceNames: ["https:causeway-ui:flows"], verbs: [get, create]}
- {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: causeway-observer
  labels: {{- include "causeway.labels" "ui" | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: causeway-observer}
subjects:
{{- range $ui.observers }}
- {apiGroup: rbac.authorization.k8s.io, kind: Group, name: {{ quote . }}}
{{- end }}
{{- end }}
{{- end }}
