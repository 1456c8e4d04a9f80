{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if and (dig "globalDNS" "zones" list .Values.AsMap) (ne (dig "globalDNS" "mode" "" .Values.AsMap) "nodes") }}
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-global-dns
  namespace: {{ .Release.Namespace | quote }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: causeway-global-dns
subjects:
- kind: ServiceAccount
  name: causeway-controller
  namespace: {{ .Release.Namespace | quote }}
{{- end }}
