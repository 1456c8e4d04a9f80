{{- /* Generated from k8s/install by go generate. Change it there. */ -}}
{{- if (.Values.transit).service }}
apiVersion: v1
kind: Service
metadata:
  {{- $both := and (eq .Values.transit.service "LoadBalancer") (not .Values.transit.tcpOnly) }}
  {{- $defaults := ternary (dict "service.beta.kubernetes.io/aws-load-balancer-enable-tcp-udp-listener" "true") dict $both }}
  {{- with mergeOverwrite $defaults (.Values.transit.annotations | default dict) }}
  annotations: {{ toJson . }}
  {{- end }}
  labels:
    app.kubernetes.io/component: transit
    app.kubernetes.io/name: causeway
    app.kubernetes.io/part-of: causeway
  name: causeway-transit
  namespace: {{ .Release.Namespace | quote }}
spec:
  {{- if eq .Values.transit.service "LoadBalancer" }}
  externalTrafficPolicy: Local
  {{- end }}
  ports:
  - name: tcp
    port: {{ (dig "transit" "servicePort" "" $.Values.AsMap) | int | default ((dig "ports" "transit" "" $.Values.AsMap) | int | default 7970) }}
    protocol: TCP
    targetPort: {{ ((dig "ports" "transit" "" $.Values.AsMap) | int | default 7970) }}
  {{- if not .Values.transit.tcpOnly }}
  - name: udp
    port: {{ (dig "transit" "servicePort" "" $.Values.AsMap) | int | default ((dig "ports" "transit" "" $.Values.AsMap) | int | default 7970) }}
    protocol: UDP
    targetPort: {{ ((dig "ports" "transit" "" $.Values.AsMap) | int | default 7970) }}
  {{- end }}
  type: {{ .Values.transit.service | quote }}
{{- end }}
