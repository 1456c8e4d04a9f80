# Suggested for namespace shop in cluster east, from the flows of 2026-03-01T10:00:00Z to 2026-03-01T10:01:00Z (1m0s).
# Once applied, the policies deny the selected pods' other traffic.
# warning: no DNS query was observed, so DNS is not allowed, for east/shop/app=db
# warning: allowed: east/shop/app=cart -> host on 4317/TCP: a NetworkPolicy cannot select nodes or the API server, so it has only the observed addresses
# warning: allowed: east/shop/app=cart -> ingress on 80/TCP: only Causeway knows this selector; in chained mode, add ipBlocks for the primary CNI plugin
# warning: allowed: east/shop/app=cart -> kube-apiserver on 6443/TCP: a NetworkPolicy cannot select nodes or the API server, so it has only the observed addresses
# warning: allowed: east/shop/app=cart -> world on 443/TCP: a NetworkPolicy cannot match DNS names, so it has the addresses that were observed for api.example.com
# warning: allowed: ingress -> east/shop/app=cart on 8080/TCP: only Causeway knows this selector; in chained mode, add ipBlocks for the primary CNI plugin
# warning: allowed: remote-node -> east/shop/app=cart on 9090/TCP: a NetworkPolicy cannot select nodes, and its ipBlocks do not match a node that connects through the tunnel, as L7 health checks do; use --kind CiliumNetworkPolicy
# warning: allowed: world -> east/shop/app=cart on 8444/TCP: NAT or a proxy hides some clients' addresses, so the rule allows every address, including all pods
# warning: not allowed: east/shop/app=db -> world (2001:db8::9) on ICMPv6 type 128: a NetworkPolicy cannot allow ICMP without allowing all ports; use --kind CiliumNetworkPolicy
# warning: not allowed: east/web/app=frontend -> east/shop/app=db on ICMPv4 type 8: a NetworkPolicy cannot allow ICMP without allowing all ports; use --kind CiliumNetworkPolicy
# warning: not allowed: west/ops/app=scanner -> east/shop/app=db on 5432/TCP: denied by a policy
# For Deployment/cart.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: suggested-cart
  namespace: shop
spec:
  egress:
  - ports:
    - port: 53
      protocol: TCP
    - port: 53
      protocol: UDP
    to:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: kube-system
      podSelector:
        matchLabels:
          k8s-app: kube-dns
  - ports:
    - port: 5432
      protocol: TCP
    to:
    - podSelector:
        matchLabels:
          app: db
  - ports:
    - port: 80
      protocol: TCP
    to:
    - namespaceSelector:
        matchLabels:
          causeway.io/entity: ingress
  - ports:
    - port: 4317
      protocol: TCP
    to:
    - ipBlock:
        cidr: 192.0.2.1/32
  - ports:
    - port: 6443
      protocol: TCP
    to:
    - ipBlock:
        cidr: 192.0.2.200/32
  - ports:
    - port: 514
      protocol: UDP
    to:
    - ipBlock:
        cidr: 198.51.100.1/32
  - ports:
    - port: 443
      protocol: TCP
    to:
    - ipBlock:
        cidr: 203.0.113.5/32
    - ipBlock:
        cidr: 2001:db8::5/128
  ingress:
  - from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: web
      podSelector:
        matchLabels:
          app: frontend
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: web
      podSelector:
        matchLabels:
          app: frontend
          io.cilium.k8s.policy.cluster: west
    - namespaceSelector:
        matchLabels:
          causeway.io/entity: ingress
    ports:
    - port: 8080
      protocol: TCP
  - from:
    - ipBlock:
        cidr: 0.0.0.0/0
    ports:
    - port: 8444
      protocol: TCP
  - from:
    - ipBlock:
        cidr: 192.0.2.2/32
    ports:
    - port: 9090
      protocol: TCP
  - from:
    - ipBlock:
        cidr: 2001:db8::7/128
    ports:
    - port: 8443
      protocol: TCP
  podSelector:
    matchLabels:
      app: cart
  policyTypes:
  - Ingress
  - Egress
---
# For Deployment/db.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: suggested-db
  namespace: shop
spec:
  egress:
  - ports:
    - port: 7000
      protocol: SCTP
    - port: 7001
      protocol: SCTP
    - port: 7002
      protocol: SCTP
    - port: 7003
      protocol: SCTP
    - port: 7004
      protocol: SCTP
    - port: 7005
      protocol: SCTP
    - port: 7006
      protocol: SCTP
    - port: 7007
      protocol: SCTP
    - port: 7008
      protocol: SCTP
    - port: 7009
      protocol: SCTP
    - port: 7010
      protocol: SCTP
    - port: 7011
      protocol: SCTP
    - port: 7012
      protocol: SCTP
    - port: 7013
      protocol: SCTP
    - port: 7014
      protocol: SCTP
    - port: 7015
      protocol: SCTP
    - port: 7016
      protocol: SCTP
    - port: 7017
      protocol: SCTP
    - port: 7018
      protocol: SCTP
    - port: 7019
      protocol: SCTP
    - port: 7020
      protocol: SCTP
    - port: 7021
      protocol: SCTP
    - port: 7022
      protocol: SCTP
    - port: 7023
      protocol: SCTP
    - port: 7024
      protocol: SCTP
    - port: 7025
      protocol: SCTP
    - port: 7026
      protocol: SCTP
    - port: 7027
      protocol: SCTP
    - port: 7028
      protocol: SCTP
    - port: 7029
      protocol: SCTP
    - port: 7030
      protocol: SCTP
    - port: 7031
      protocol: SCTP
    - port: 7032
      protocol: SCTP
    - port: 7033
      protocol: SCTP
    - port: 7034
      protocol: SCTP
    - port: 7035
      protocol: SCTP
    - port: 7036
      protocol: SCTP
    - port: 7037
      protocol: SCTP
    - port: 7038
      protocol: SCTP
    - port: 7039
      protocol: SCTP
    - port: 7040
      protocol: SCTP
    to:
    - podSelector:
        matchLabels:
          app: db
          io.cilium.k8s.policy.cluster: west
  ingress:
  - from:
    - podSelector:
        matchLabels:
          app: cart
    ports:
    - port: 5432
      protocol: TCP
  podSelector:
    matchLabels:
      app: db
  policyTypes:
  - Ingress
  - Egress
