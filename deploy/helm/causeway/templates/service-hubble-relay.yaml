{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (dig "hubble" "service" false .Values.AsMap) }}
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: hubble-relay
  namespace: {{ .Release.Namespace | quote }}
spec:
  ipFamilyPolicy: PreferDualStack
  ports:
  - name: grpc
    port: 443
    protocol: TCP
    targetPort: {{ ((dig "hubble" "port" "" $.Values.AsMap) | int | default 7959) }}
  selector:
    app.kubernetes.io/component: agent
    app.kubernetes.io/name: causeway
{{- end }}
