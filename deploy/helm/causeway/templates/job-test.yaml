{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if .Capabilities.APIVersions.Has "batch/v1/Job" }}
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "0"
  labels:
    app.kubernetes.io/component: test
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-test
  namespace: {{ .Release.Namespace | quote }}
spec:
  activeDeadlineSeconds: 240
  backoffLimit: 2
  template:
    metadata:
      {{- with (dig "controller" "podAnnotations" "" $.Values.AsMap) }}
      annotations:
      {{- range $key, $value := omit . }}
        {{ quote $key }}: {{ toString $value | quote }}
      {{- end }}
      {{- end }}
      labels:
        app.kubernetes.io/component: test
        app.kubernetes.io/name: causeway
        app.kubernetes.io/part-of: causeway
        {{- with (dig "controller" "podLabels" "" $.Values.AsMap) }}
        {{- range $key, $value := omit . "app.kubernetes.io/component" "app.kubernetes.io/name" "app.kubernetes.io/part-of" }}
        {{ quote $key }}: {{ toString $value | quote }}
        {{- end }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      containers:
      - args:
        - --help
        command:
        - /clustermesh
        image: {{ include "causeway.image" . | quote }}
        {{- if include "causeway.image" . | regexMatch "^causeway/clustermesh(:[^@]*)?$" }}
        imagePullPolicy: Never
        {{- end }}
        name: test
        {{- with (dig "controller" "resources" "" $.Values.AsMap) }}
        resources: {{ . | toJson }}
        {{- else }}
        resources: {"limits":{"cpu":"500m","memory":"256Mi"},"requests":{"cpu":"20m","memory":"64Mi"}}
        {{- end }}
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        terminationMessagePolicy: FallbackToLogsOnError
      dnsPolicy: Default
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
      restartPolicy: Never
      securityContext:
        fsGroup: 65532
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      {{- with (dig "controller" "tolerations" "" $.Values.AsMap) }}
      tolerations: {{ concat (include "causeway.tolerations" . | fromJsonArray) . | toJson }}
      {{- else }}
      tolerations: [{"effect":"NoSchedule","key":"node.kubernetes.io/not-ready","operator":"Exists"},{"effect":"NoSchedule","key":"node.kubernetes.io/network-unavailable","operator":"Exists"},{"effect":"NoSchedule","key":"node.cloudprovider.kubernetes.io/uninitialized","operator":"Exists"},{"effect":"NoSchedule","key":"node-role.kubernetes.io/control-plane","operator":"Exists"},{"key":"causeway.io/agent-not-ready","operator":"Exists"},{"key":"startup-taint.cluster-autoscaler.kubernetes.io/causeway","operator":"Exists"},{"key":"node.cilium.io/agent-not-ready","operator":"Exists"}]
      {{- end }}
  ttlSecondsAfterFinished: 600
{{- end }}
