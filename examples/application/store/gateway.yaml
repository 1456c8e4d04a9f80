# Serves web at https://store.example.com. See docs/use/application.md.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: store}
spec:
  gatewayClassName: causeway
  listeners:
  - name: https
    protocol: HTTPS
    port: 443
    hostname: store.example.com
    tls:
      certificateRefs: [{name: tls}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web, namespace: store}
spec:
  parentRefs: [{name: edge}]
  rules:
  - backendRefs: [{name: web, port: 80}]
