{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if and (.Values.workloadIdentity).enabled (dig "workloadIdentity" "jwt" "issuer" "" .Values.AsMap) }}
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-oidc
  namespace: {{ .Release.Namespace | quote }}
spec:
  ipFamilyPolicy: PreferDualStack
  ports:
  - name: http
    port: 80
    protocol: TCP
    targetPort: {{ dig "workloadIdentity" "jwt" "port" 0 .Values.AsMap | int | default 7975 }}
  selector:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
{{- end }}
