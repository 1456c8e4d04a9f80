{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (.Values.clustersetDNS).enabled }}
apiVersion: apps/v1
kind: Deployment
metadata:
  labels:
    app.kubernetes.io/component: dns
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-dns
  namespace: {{ .Release.Namespace | quote }}
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/component: dns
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
        app.kubernetes.io/component: dns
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
        - dns
        - --listen=:1053
        command:
        - /clustermesh
        image: {{ include "causeway.image" . | quote }}
        {{- if include "causeway.image" . | regexMatch "^causeway/clustermesh(:[^@]*)?$" }}
        imagePullPolicy: Never
        {{- end }}
        name: dns
        ports:
        - containerPort: 1053
          name: dns
          protocol: UDP
        - containerPort: 1053
          name: dns-tcp
          protocol: TCP
        readinessProbe:
          periodSeconds: 5
          tcpSocket:
            port: 1053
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
      {{- else }}
      priorityClassName: "system-cluster-critical"
      {{- end }}
      securityContext:
        fsGroup: 65532
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: causeway-dns
      {{- with (dig "controller" "tolerations" "" $.Values.AsMap) }}
      tolerations: {{ concat (include "causeway.tolerations" . | fromJsonArray) . | toJson }}
      {{- end }}
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/component: dns
            app.kubernetes.io/name: causeway
        maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
{{- end }}
