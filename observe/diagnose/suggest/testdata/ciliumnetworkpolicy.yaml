# Suggested for namespace shop in cluster east, from the flows of 2026-03-01T10:00:00Z to 2026-03-01T10:01:00Z (1m0s).
# Once applied, the policies deny the selected pods' other traffic.
# warning: no DNS query was observed, so DNS is not allowed, for east/shop/app=db
# warning: allowed: world -> east/shop/app=cart on 8444/TCP: NAT or a proxy hides some clients' addresses, so the rule allows every external address
# warning: not allowed: west/ops/app=scanner -> east/shop/app=db on 5432/TCP: denied by a policy
# For Deployment/cart.
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata:
  name: suggested-cart
  namespace: shop
spec:
  egress:
  - toEndpoints:
    - matchLabels:
        io.kubernetes.pod.namespace: kube-system
        k8s-app: kube-dns
    toPorts:
    - ports:
      - port: "53"
        protocol: TCP
      - port: "53"
        protocol: UDP
      rules:
        dns:
        - matchPattern: '*'
  - toEndpoints:
    - matchLabels:
        app: db
    toPorts:
    - ports:
      - port: "5432"
        protocol: TCP
  - toEntities:
    - ingress
    toPorts:
    - ports:
      - port: "80"
        protocol: TCP
  - toEntities:
    - kube-apiserver
    toPorts:
    - ports:
      - port: "6443"
        protocol: TCP
  - toEntities:
    - host
    toPorts:
    - ports:
      - port: "4317"
        protocol: TCP
  - toFQDNs:
    - matchName: api.example.com
    toPorts:
    - ports:
      - port: "443"
        protocol: TCP
  - toCIDR:
    - 198.51.100.1/32
    toPorts:
    - ports:
      - port: "514"
        protocol: UDP
  endpointSelector:
    matchLabels:
      app: cart
  ingress:
  - fromEndpoints:
    - matchLabels:
        app: frontend
        io.kubernetes.pod.namespace: web
    - matchLabels:
        app: frontend
        io.cilium.k8s.policy.cluster: west
        io.kubernetes.pod.namespace: web
    toPorts:
    - ports:
      - port: "8080"
        protocol: TCP
  - fromEntities:
    - ingress
    toPorts:
    - ports:
      - port: "8080"
        protocol: TCP
  - fromEntities:
    - remote-node
    toPorts:
    - ports:
      - port: "9090"
        protocol: TCP
  - fromCIDR:
    - 2001:db8::7/128
    toPorts:
    - ports:
      - port: "8443"
        protocol: TCP
  - fromEntities:
    - world
    toPorts:
    - ports:
      - port: "8444"
        protocol: TCP
---
# For Deployment/db.
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata:
  name: suggested-db
  namespace: shop
spec:
  egress:
  - toEndpoints:
    - matchLabels:
        app: db
        io.cilium.k8s.policy.cluster: west
    toPorts:
    - ports:
      - port: "7000"
        protocol: SCTP
      - port: "7001"
        protocol: SCTP
      - port: "7002"
        protocol: SCTP
      - port: "7003"
        protocol: SCTP
      - port: "7004"
        protocol: SCTP
      - port: "7005"
        protocol: SCTP
      - port: "7006"
        protocol: SCTP
      - port: "7007"
        protocol: SCTP
      - port: "7008"
        protocol: SCTP
      - port: "7009"
        protocol: SCTP
      - port: "7010"
        protocol: SCTP
      - port: "7011"
        protocol: SCTP
      - port: "7012"
        protocol: SCTP
      - port: "7013"
        protocol: SCTP
      - port: "7014"
        protocol: SCTP
      - port: "7015"
        protocol: SCTP
      - port: "7016"
        protocol: SCTP
      - port: "7017"
        protocol: SCTP
      - port: "7018"
        protocol: SCTP
      - port: "7019"
        protocol: SCTP
      - port: "7020"
        protocol: SCTP
      - port: "7021"
        protocol: SCTP
      - port: "7022"
        protocol: SCTP
      - port: "7023"
        protocol: SCTP
      - port: "7024"
        protocol: SCTP
      - port: "7025"
        protocol: SCTP
      - port: "7026"
        protocol: SCTP
      - port: "7027"
        protocol: SCTP
      - port: "7028"
        protocol: SCTP
      - port: "7029"
        protocol: SCTP
      - port: "7030"
        protocol: SCTP
      - port: "7031"
        protocol: SCTP
      - port: "7032"
        protocol: SCTP
      - port: "7033"
        protocol: SCTP
      - port: "7034"
        protocol: SCTP
      - port: "7035"
        protocol: SCTP
      - port: "7036"
        protocol: SCTP
      - port: "7037"
        protocol: SCTP
      - port: "7038"
        protocol: SCTP
      - port: "7039"
        protocol: SCTP
  - toEndpoints:
    - matchLabels:
        app: db
        io.cilium.k8s.policy.cluster: west
    toPorts:
    - ports:
      - port: "7040"
        protocol: SCTP
  - icmps:
    - fields:
      - family: IPv6
        type: 128
    toCIDR:
    - 2001:db8::9/128
  endpointSelector:
    matchLabels:
      app: db
  ingress:
  - fromEndpoints:
    - matchLabels:
        app: cart
    toPorts:
    - ports:
      - port: "5432"
        protocol: TCP
  - fromEndpoints:
    - matchLabels:
        app: frontend
        io.kubernetes.pod.namespace: web
    icmps:
    - fields:
      - family: IPv4
        type: 8
