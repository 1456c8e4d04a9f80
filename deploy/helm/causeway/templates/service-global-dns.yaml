{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if and (dig "globalDNS" "zones" list .Values.AsMap) (ne (dig "globalDNS" "mode" "" .Values.AsMap) "nodes") }}
apiVersion: v1
kind: Service
metadata:
  annotations: {{ mergeOverwrite (dict "service.beta.kubernetes.io/aws-load-balancer-enable-tcp-udp-listener" "true") (.Values.globalDNS.annotations | default dict) | toJson }}
  labels:
    app.kubernetes.io/component: global-dns
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-global-dns
  namespace: {{ .Release.Namespace | quote }}
spec:
  externalTrafficPolicy: Local
  ipFamilyPolicy: PreferDualStack
  ports:
  - name: dns-tcp
    port: 53
    protocol: TCP
    targetPort: {{ ((dig "globalDNS" "port" "" $.Values.AsMap) | int | default 7953) }}
  - name: dns
    port: 53
    protocol: UDP
    targetPort: {{ ((dig "globalDNS" "port" "" $.Values.AsMap) | int | default 7953) }}
  type: LoadBalancer
{{- end }}
