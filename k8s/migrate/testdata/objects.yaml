apiVersion: v1
kind: Namespace
metadata:
  name: shop
  annotations: {clustermesh.cilium.io/global: "true"}
---
apiVersion: v1
kind: Service
metadata:
  name: web
  namespace: shop
  annotations: {lbipam.cilium.io/ips: 203.0.113.10, lbipam.cilium.io/sharing-key: web}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Pod
metadata:
  name: web
  namespace: shop
  labels: {app: web, tier: front}
  annotations: {kubernetes.io/egress-bandwidth: 10M}
spec: {containers: [{name: web, image: web}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, namespace: shop}
spec: {ingressClassName: cilium, defaultBackend: {service: {name: web, port: {number: 80}}}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: office, namespace: shop}
spec:
  podSelector: {matchLabels: {tier: front}}
  ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8}}]}]
---
apiVersion: cilium.io/v2
kind: CiliumLoadBalancerIPPool
metadata: {name: public}
spec:
  allowFirstLastIPs: "No"
  blocks: [{cidr: 203.0.113.0/25}, {start: "2001:db8::10", stop: "2001:db8::20"}]
  serviceSelector:
    matchLabels: {io.kubernetes.service.namespace: shop, zone: public}
---
apiVersion: cilium.io/v2
kind: CiliumLoadBalancerIPPool
metadata: {name: retired}
spec:
  disabled: true
  blocks: [{cidr: 203.0.113.128/28}, {start: 203.0.113.200}]
  serviceSelector:
    matchExpressions: [{key: io.kubernetes.service.namespace, operator: NotIn, values: [shop]}]
---
apiVersion: cilium.io/v2alpha1
kind: CiliumL2AnnouncementPolicy
metadata: {name: lan}
spec:
  loadBalancerIPs: true
  interfaces: [^eth0$, 'bond0\.20']
  nodeSelector: {matchLabels: {rack: a}}
  serviceSelector: {matchLabels: {io.kubernetes.service.name: web}}
---
apiVersion: cilium.io/v2
kind: CiliumBGPClusterConfig
metadata: {name: rack}
spec:
  nodeSelector: {matchLabels: {rack: a}}
  bgpInstances:
  - name: main
    localASN: 4200000001
    peers:
    - {name: ToR 1, peerAddress: 192.0.2.1, peerASN: 4200000001, peerConfigRef: {name: tor}}
    - {name: silent, peerAddress: 192.0.2.2}
---
apiVersion: cilium.io/v2
kind: CiliumBGPNodeConfigOverride
metadata: {name: node1}
spec:
  bgpInstances:
  - {name: main, routerID: 192.0.2.11, peers: [{name: ToR 1, localAddress: 192.0.2.11}]}
---
apiVersion: cilium.io/v2
kind: CiliumBGPPeerConfig
metadata: {name: tor}
spec:
  authSecretRef: tor
  ebgpMultihop: 4
  timers: {holdTimeSeconds: 9, keepAliveTimeSeconds: 2, connectRetryTimeSeconds: 5}
  transport: {peerPort: 1179}
  gracefulRestart: {enabled: true, restartTimeSeconds: 15}
  families:
  - {afi: ipv4, safi: unicast, advertisements: {matchLabels: {to: tor}}}
  - {afi: ipv6, safi: unicast, advertisements: {matchLabels: {to: tor}}}
---
apiVersion: cilium.io/v2
kind: CiliumBGPAdvertisement
metadata: {name: public, labels: {to: tor}}
spec:
  advertisements:
  - advertisementType: PodCIDR
  - advertisementType: Service
    service: {addresses: [LoadBalancerIP], aggregationLengthIPv4: 25}
    selector: {matchLabels: {zone: public}}
    attributes:
      localPreference: 200
      communities: {standard: ["65000:1", "65538"], wellKnown: [no-export], large: ["1:2:3"]}
  - advertisementType: Service
    service: {addresses: [LoadBalancerIP]}
