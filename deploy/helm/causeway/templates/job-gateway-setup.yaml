{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (.Values.gateway).enabled }}
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "2"
  labels:
    app.kubernetes.io/component: setup
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-gateway-setup
  namespace: {{ .Release.Namespace | quote }}
spec:
  activeDeadlineSeconds: 240
  backoffLimit: 2
  template:
    metadata:
      labels:
        app.kubernetes.io/component: setup
        app.kubernetes.io/name: causeway
        app.kubernetes.io/part-of: causeway
    spec:
      containers:
      - args:
        - prepare-gateway
        command:
        - /clustermesh
        env:
        {{- with .Values.apiServer.host }}
        - name: KUBERNETES_SERVICE_HOST
          value: {{ . | quote }}
        - name: KUBERNETES_SERVICE_PORT
          value: {{ $.Values.apiServer.port | quote }}
        {{- end }}
        image: {{ .Values.image | quote }}
        name: setup
        resources:
          requests:
            cpu: 20m
            memory: 64Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        terminationMessagePolicy: FallbackToLogsOnError
      dnsPolicy: Default
      enableServiceLinks: false
      hostNetwork: true
      nodeSelector:
        kubernetes.io/os: linux
      restartPolicy: Never
      securityContext:
        fsGroup: 65532
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: causeway-controller
      tolerations:
      - effect: NoSchedule
        key: node.kubernetes.io/not-ready
        operator: Exists
      - effect: NoSchedule
        key: node.kubernetes.io/network-unavailable
        operator: Exists
      - effect: NoSchedule
        key: node.cloudprovider.kubernetes.io/uninitialized
        operator: Exists
      - effect: NoSchedule
        key: node-role.kubernetes.io/control-plane
        operator: Exists
  ttlSecondsAfterFinished: 600
{{- end }}
