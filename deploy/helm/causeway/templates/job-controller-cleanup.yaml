{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if include "causeway.cleanupEvent" . }}
apiVersion: batch/v1
kind: Job
metadata:
  annotations:
    helm.sh/hook: {{ include "causeway.cleanupEvent" . | quote }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "2"
  labels:
    app.kubernetes.io/component: cleanup
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-controller-cleanup
  namespace: {{ .Release.Namespace | quote }}
spec:
  activeDeadlineSeconds: 240
  backoffLimit: 2
  template:
    metadata:
      labels:
        app.kubernetes.io/component: cleanup
        app.kubernetes.io/name: causeway
        app.kubernetes.io/part-of: causeway
    spec:
      containers:
      - args:
        - controller
        - --namespace={{ .Release.Namespace }}
        - --etcd-endpoints={{ include "causeway.storeEndpoints" . | fromJsonArray | join "," }}
        - --log-level={{ .Values.logLevel }}
        - --ca=/authority/ca.crt
        - --ca-key=/authority/ca.key
        - --remove
        {{- range include "causeway.keptPool" . | splitList " " | compact }}
        - {{ quote . }}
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
        image: {{ .Values.image | quote }}
        name: controller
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
        volumeMounts:
        - mountPath: /authority
          name: authority
          readOnly: true
      dnsPolicy: Default
      enableServiceLinks: false
      hostNetwork: true
      initContainers:
      - args:
        - prepare-gateway
        - --undo
        - --namespace={{ .Release.Namespace }}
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
        name: stop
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
      volumes:
      - name: authority
        secret:
          defaultMode: 288
          secretName: causeway-authority
  ttlSecondsAfterFinished: 600
{{- end }}
