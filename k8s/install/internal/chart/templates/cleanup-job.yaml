{{/*
This Job deletes the controller's routes and generated Services, and releases the pool's
addresses. Agents would keep serving them without the controller.
*/}}
{{- $pod := dict "root" $ "settings" .Values.controller "component" "cleanup" "tolerates" "startup" }}
apiVersion: batch/v1
kind: Job
metadata:
  name: causeway-controller-cleanup
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "causeway.labels" "cleanup" | nindent 4 }}
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 600
  template:
    metadata: {{- include "causeway.podMetadata" $pod | nindent 6 }}
    spec:
      {{- include "causeway.unprivilegedPod" $pod | nindent 6 }}
      serviceAccountName: causeway-controller
      restartPolicy: Never
      hostNetwork: true
      dnsPolicy: Default
      containers:
      - name: controller
        {{- include "causeway.unprivilegedContainer" $pod | nindent 8 }}
        args:
        {{- include "causeway.controllerCommand" . | nindent 8 }}
        - --remove
        {{- with include "causeway.apiServerEnv" . }}
        env: {{- nindent 8 . }}
        {{- end }}
        volumeMounts:
        - {name: authority, mountPath: /authority, readOnly: true}
      volumes:
      - name: authority
        secret: {secretName: causeway-authority, defaultMode: 288}
