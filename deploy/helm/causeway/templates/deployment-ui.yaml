{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (.Values.ui).enabled }}
apiVersion: apps/v1
kind: Deployment
metadata:
  labels:
    app.kubernetes.io/component: ui
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-ui
  namespace: {{ .Release.Namespace | quote }}
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/component: ui
      app.kubernetes.io/name: causeway
  strategy:
    type: RollingUpdate
  template:
    metadata:
      {{- with (dig "controller" "podAnnotations" "" $.Values.AsMap) }}
      annotations:
      {{- range $key, $value := omit . }}
        {{ quote $key }}: {{ toString $value | quote }}
      {{- end }}
      {{- end }}
      labels:
        app.kubernetes.io/component: ui
        app.kubernetes.io/name: causeway
        app.kubernetes.io/part-of: causeway
        {{- with (dig "controller" "podLabels" "" $.Values.AsMap) }}
        {{- range $key, $value := omit . "app.kubernetes.io/component" "app.kubernetes.io/name" "app.kubernetes.io/part-of" }}
        {{ quote $key }}: {{ toString $value | quote }}
        {{- end }}
        {{- end }}
    spec:
      containers:
      - args:
        - shared-ui
        - --cluster={{ required "clusterName is required: set it to the cluster's name in the mesh" .Values.clusterName }}
        - --listen=:8080
        - --flows-listen=:8443
        - --agents=$(NODE_IP),causeway-ui-agents.{{ .Release.Namespace }}.svc
        - --agent-port={{ ((dig "ui" "agentPort" "" $.Values.AsMap) | int | default 7969) }}
        - --certs=/etc/causeway-ui
        {{- range include "causeway.uiArgs" . | splitList " " | compact }}
        - {{ quote . }}
        {{- end }}
        command:
        - /clustermesh
        env:
        - name: NODE_IP
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: status.hostIP
        image: {{ include "causeway.image" . | quote }}
        {{- if include "causeway.image" . | regexMatch "^causeway/clustermesh(:[^@]*)?$" }}
        imagePullPolicy: Never
        {{- end }}
        name: ui
        ports:
        - containerPort: 8080
          name: http
          protocol: TCP
        - containerPort: 8443
          name: flows
          protocol: TCP
        readinessProbe:
          periodSeconds: 10
          tcpSocket:
            port: 8080
          timeoutSeconds: 5
        {{- with (dig "controller" "resources" "" $.Values.AsMap) }}
        resources: {{ . | toJson }}
        {{- else }}
        resources: {"requests":{"cpu":"20m","memory":"64Mi"}}
        {{- end }}
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /etc/causeway-ui
          name: certs
          readOnly: true
      dnsPolicy: ClusterFirst
      enableServiceLinks: false
      {{- with (dig "imagePullSecrets" "" $.Values.AsMap) }}
      imagePullSecrets: {{ . | toJson }}
      {{- end }}
      {{- with (dig "controller" "nodeSelector" "" $.Values.AsMap) }}
      nodeSelector: {{ merge (fromJson `{"kubernetes.io/os":"linux"}`) . | toJson }}
      {{- else }}
      nodeSelector: {"kubernetes.io/os":"linux"}
      {{- end }}
      {{- with (dig "controller" "priorityClassName" "" $.Values.AsMap) }}
      priorityClassName: {{ . | toJson }}
      {{- end }}
      securityContext:
        fsGroup: 65532
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: causeway-ui
      {{- with (dig "controller" "tolerations" "" $.Values.AsMap) }}
      tolerations: {{ concat (include "causeway.tolerations" . | fromJsonArray) . | toJson }}
      {{- end }}
      volumes:
      - name: certs
        secret:
          defaultMode: 288
          items:
          - key: ca.crt
            path: ca.crt
          - key: tls.crt
            path: tls.crt
          - key: tls.key
            path: tls.key
          secretName: causeway-ui-tls
{{- end }}
