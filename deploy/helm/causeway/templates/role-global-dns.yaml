{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if and (dig "globalDNS" "zones" list .Values.AsMap) (ne (dig "globalDNS" "mode" "" .Values.AsMap) "nodes") }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: controller
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-global-dns
  namespace: {{ .Release.Namespace | quote }}
rules:
- apiGroups:
  - discovery.k8s.io
  resourceNames:
  - causeway-global-dns-ipv4
  - causeway-global-dns-ipv6
  resources:
  - endpointslices
  verbs:
  - create
  - patch
{{- end }}
