//go:build linux

package main

import (
	"fmt"
	"strings"
)

const namespaceManifest = `{apiVersion: v1, kind: Namespace, metadata: {name: %s}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: default}}
`

const podManifest = `---
apiVersion: v1
kind: Pod
metadata: {name: %[1]s, labels: {name: %[1]s, role: %[2]s}}
spec:
  nodeName: %[3]s
  automountServiceAccountToken: false
  containers: [{name: load, image: debian, command: [sleep, infinity]}]
`

const serviceManifest = `---
apiVersion: v1
kind: Service
metadata: {name: %v}
spec: {type: %s, selector: {name: far}, ports: [%s]}
`

// policyManifest isolates all pods in both directions, and allows each path.
const policyManifest = `---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: client}
spec:
  podSelector: {matchLabels: {role: client}}
  policyTypes: [Ingress, Egress]
  egress:
  - {to: [{podSelector: {matchLabels: {role: server}}}], ports: [%[1]s]}
  - {to: [{ipBlock: {cidr: ` + worldAddress + `/32}}], ports: [%[2]s]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: server}
spec:
  podSelector: {matchLabels: {role: server}}
  policyTypes: [Ingress, Egress]
  ingress:
  - {from: [{podSelector: {matchLabels: {role: client}}}], ports: [%[1]s]}
  - {ports: [%[3]s]}
`

// manifest returns a namespace's objects, which are the same for both CNIs.
func manifest(policy bool) string {
	var m strings.Builder
	fmt.Fprintf(&m, namespaceManifest, scenario{policy: policy}.namespace())
	fmt.Fprintf(&m, podManifest, "client", "client", "node1")
	fmt.Fprintf(&m, podManifest, "near", "server", "node1")
	fmt.Fprintf(&m, podManifest, "far", "server", "node2")
	var clusterPorts, nodePorts []string
	for i := range allowedPorts + 1 {
		clusterPorts = append(clusterPorts, fmt.Sprintf("{name: p%d, port: %d}", i, scenario{clusterIP, policy}.port(i)))
		port := scenario{nodePort, policy}.port(i)
		nodePorts = append(nodePorts, fmt.Sprintf("{name: p%d, port: %d, nodePort: %d}", i, port, port+nodePortOffset))
	}
	fmt.Fprintf(&m, serviceManifest, clusterIP, "ClusterIP", strings.Join(clusterPorts, ", "))
	fmt.Fprintf(&m, serviceManifest, nodePort, "NodePort", strings.Join(nodePorts, ", "))
	if policy {
		fmt.Fprintf(&m, policyManifest, portRanges(sameNode, otherNode, clusterIP), portRanges(external), portRanges(nodePort))
	}
	return m.String()
}

func portRanges(of ...path) string {
	var ranges []string
	for _, p := range of {
		sc := scenario{p, true}
		ranges = append(ranges, fmt.Sprintf("{port: %d, endPort: %d}", sc.port(0), sc.port(allowedPorts-1)))
	}
	return strings.Join(ranges, ", ")
}
