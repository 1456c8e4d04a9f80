package main

const services = `
apiVersion: v1
kind: Service
metadata:
  name: shop
  annotations: {service.cilium.io/global: "true", service.cilium.io/affinity: local}
spec:
  selector: {app: shop}
  ports:
  - {name: http, port: 80, targetPort: 8080}
  - {name: dns, port: 53, targetPort: 5353, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata:
  name: shop-l7
  annotations: {service.cilium.io/global: "true", service.cilium.io/lb-l7: enabled}
spec:
  selector: {app: shop}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Service
metadata:
  name: unshared
  namespace: web
  annotations: {service.cilium.io/global: "true", service.cilium.io/shared: "false"}
spec:
  selector: {app: front}
  ports: [{port: 443, targetPort: 8443}]
---
apiVersion: v1
kind: Service
metadata: {name: front, namespace: web}
spec:
  selector: {app: front}
  ports: [{port: 80, targetPort: 8080}]
`

const boundedService = `
apiVersion: v1
kind: Service
metadata:
  name: records
  annotations: {service.cilium.io/global: "true", causeway.io/only-clusters: area=eu}
spec:
  selector: {app: shop}
  ports: [{port: 80, targetPort: 8080}]
`

// sharedPolicy takes a name.
const sharedPolicy = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: %s
  annotations: {causeway.io/share: "*"}
spec:
  podSelector: {matchLabels: {app: shop}}
  ingress:
  - from:
    - podSelector:
        matchLabels: {app: friend}
        matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: Exists}]
`

const policies = `
apiVersion: v1
kind: Namespace
metadata:
  name: web
  labels: {team: web}
---
apiVersion: cilium.io/v2
kind: CiliumCIDRGroup
metadata:
  name: offices
  labels: {trust: high}
spec:
  externalCIDRs: [192.0.2.0/24, "2001:db8::/32"]
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata:
  name: readers
  annotations: {causeway.io/share: "*"}
spec:
  endpointSelector: {matchLabels: {app: shop}}
  ingress:
  - fromEndpoints: [{matchLabels: {app: reader}}]
    toPorts:
    - ports: [{port: "8080", protocol: TCP}]
      rules: {http: [{path: "/public.*"}]}
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: front, namespace: web}
spec:
  endpointSelector: {matchLabels: {app: front}}
  ingress:
  - fromCIDRSet: [{cidrGroupRef: offices}]
  egress:
  - toServices: [{k8sService: {serviceName: shop, namespace: default}}]
---
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: no-strangers}
spec:
  endpointSelector: {matchLabels: {app: shop}}
  ingressDeny:
  - fromEndpoints: [{matchLabels: {app: stranger}}]
`

// gatewaySecret takes a certificate and its key.
const gatewaySecret = `{apiVersion: v1, kind: Secret, metadata: {name: tls}, stringData: {tls.crt: %q, tls.key: %q}}`

const gateways = `
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  tls: [{hosts: [shop.example], secretName: tls}]
  rules:
  - host: shop.example
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: shop, port: {number: 80}}}}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public}
spec:
  gatewayClassName: causeway
  listeners:
  - {name: http, protocol: HTTP, port: 8080}
  - {name: https, protocol: HTTPS, port: 8443, tls: {certificateRefs: [{name: tls}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: public}]
  hostnames: [shop.example]
  rules:
  - matches: [{path: {value: /cart}}]
    backendRefs: [{name: shop, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: in-mesh}
spec:
  parentRefs: [{group: "", kind: Service, name: shop-l7}]
  rules:
  - backendRefs: [{name: shop, port: 80}]
`

const deletedRoute = `
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: deleted}
spec:
  parentRefs: [{name: public}]
  rules:
  - backendRefs: [{name: shop, port: 80}]
`

const routePolicy = `
apiVersion: causeway.io/v1
kind: RoutePolicy
metadata: {name: offices}
spec:
  targetRefs: [{kind: HTTPRoute, name: shop}, {kind: HTTPRoute, name: in-mesh}]
  sourceRanges: {allow: [10.0.0.0/8]}
  rateLimits: [{requests: 100, per: 1m}]
`

const globalName = `
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: global
  annotations: {causeway.io/global-dns: "true", causeway.io/global-dns-target: 192.0.2.80}
spec:
  rules:
  - host: shop.global.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: shop, port: {number: 80}}}}]}
`
