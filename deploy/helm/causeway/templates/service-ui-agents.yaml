{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (.Values.ui).enabled }}
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-ui-agents
  namespace: {{ .Release.Namespace | quote }}
spec:
  ipFamilyPolicy: PreferDualStack
  ports:
  - name: api
    port: {{ ((dig "ui" "agentPort" "" $.Values.AsMap) | int | default 7969) }}
    protocol: TCP
    targetPort: {{ ((dig "ui" "agentPort" "" $.Values.AsMap) | int | default 7969) }}
  selector:
    app.kubernetes.io/component: agent
    app.kubernetes.io/name: causeway
  sessionAffinity: ClientIP
{{- end }}
