{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (.Values.ui).enabled }}
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: ui
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-ui
  namespace: {{ .Release.Namespace | quote }}
spec:
  ipFamilyPolicy: PreferDualStack
  ports:
  - name: http
    port: 80
    protocol: TCP
    targetPort: 8080
  - name: flows
    port: 8443
    protocol: TCP
    targetPort: 8443
  selector:
    app.kubernetes.io/component: ui
    app.kubernetes.io/name: causeway
{{- end }}
