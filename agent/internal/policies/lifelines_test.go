package policies

import (
	"fmt"
	"strings"
	"testing"

	"causeway/datapath"
	"causeway/identity"
	"causeway/policy"
)

func TestNodeOverTheLimitsKeepsOnlyLifelines(t *testing.T) {
	var rules []string
	for i := range 200 {
		rules = append(rules, fmt.Sprintf(`{fromCIDR: [192.0.2.%d/32], toPorts: [{ports: [{port: "%d"}]}]}`, i, 1000+i))
	}
	firewall := "{apiVersion: cilium.io/v2, kind: CiliumClusterwideNetworkPolicy, metadata: {name: firewall}, " +
		"spec: {nodeSelector: {}, ingress: [" + strings.Join(rules, ", ") + "]}}"

	for name, fill := range map[string]func(*fakeKernel){
		"rules": func(k *fakeKernel) { k.maxMatches = len(rules) },
		"CIDRs": func(k *fakeKernel) { k.full = "PutRanges" },
	} {
		t.Run(name, func(t *testing.T) {
			onNode(t, func(n *testNode) {
				n.config.MeshPorts = []uint16{7958}
				n.restart()
				fill(n.kernel)
				n.apply(firewall)
				n.advance(2 * retryInterval)

				set := n.kernel.sets[n.kernel.subjects[datapath.NodeLink].Set]
				if set == nil {
					n.Fatal("the node is open")
				}
				allows := func(d policy.Direction, peer identity.Number, port uint16) bool {
					return set.Judge(d, n.kernel.identities[peer], policy.TCP, port, true).Allowed
				}
				if allows(policy.Ingress, identity.World, 22) || allows(policy.Ingress, identity.RemoteNode, 22) {
					n.Error("SSH is open")
				}
				if !allows(policy.Ingress, identity.RemoteNode, 7958) || !allows(policy.Egress, identity.World, 443) {
					n.Error("the node has lost a lifeline, or a direction that no policy restricts")
				}
				if got := fmt.Sprint(n.Problems()); !strings.Contains(got, "only what is always allowed") {
					n.Errorf("problems: %s", got)
				}

				n.kernel.maxMatches = 0
				n.kernel.full = ""
				n.advance(2 * retryInterval)
				if n.kernel.subjects[datapath.NodeLink].Set == set.ID || len(n.Problems()) > 0 {
					n.Errorf("the node does not recover: %q", n.Problems())
				}
			})
		})
	}
}

// One interface without a program must not open the others.
func TestNodeKeepsItsSetIfAnAttachmentFails(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.kernel.full = "Attach"
		n.apply("{apiVersion: cilium.io/v2, kind: CiliumClusterwideNetworkPolicy, metadata: {name: firewall}, spec: {nodeSelector: {}, ingress: [{}]}}")
		n.advance(2 * gcInterval)
		if n.kernel.subjects[datapath.NodeLink].Set == policy.NoSet {
			n.Error("the node is open")
		}
	})
}
