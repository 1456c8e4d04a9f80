package policies

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/version"
	"causeway/policy"
)

func TestModeAlways(t *testing.T) {
	const baseline = `{apiVersion: policy.networking.k8s.io/v1beta1, kind: ClusterNetworkPolicy, metadata: {name: base},
 spec: {tier: Baseline, priority: 1, subject: {namespaces: {}}, egress: [{action: %s, to: [{namespaces: {}}]}]}}`
	onNode(t, func(n *testNode) {
		client, friend, foe := n.threePods()
		n.config.Mode.Enforcement = policy.EnforceAlways
		n.restart(client, friend, foe)
		n.want(client, friend, false)
		n.explains(n.kernel.host[0].String(), "client", true)
		n.apply(cnp("client", "enableDefaultDeny: {egress: false}, "+toFriend))
		n.want(client, friend, true)
		n.want(client, foe, false)
		n.explains("client", "friend", false) // by its ingress
		n.apply(fmt.Sprintf(baseline, "Accept"))
		n.want(client, foe, true)
		n.apply(fmt.Sprintf(baseline, "Pass"))
		n.want(client, foe, false)

		n.explains("198.51.100.10", n.kernel.host[0].String(), true)
		n.config.Mode.Nodes = true
		n.restart(client)
		if n.kernel.subjects[datapath.NodeLink].Set == policy.NoSet {
			n.Error("the node has no rules")
		}
		n.explains("198.51.100.10", n.kernel.host[0].String(), false)
	})
}

func TestModeAlwaysInAChain(t *testing.T) {
	for _, cilium := range []bool{false, true} {
		onNode(t, func(n *testNode) {
			client := n.pod("east", "client", "10.1.1.2")
			c := &n.config
			c.Mode.Enforcement = policy.EnforceAlways
			c.Node.Chained = true
			c.Cilium = cilium
			c.OptionalMarker = filepath.Join(n.TempDir(), "optional")
			c.NoTransit = true
			n.restart(client)
			n.want(client, n.pod("west", "shop", "10.2.1.2"), false)
			n.explains("client", "198.51.100.10", cilium)
			if _, err := os.Stat(c.OptionalMarker); (err == nil) != cilium {
				n.Errorf("Cilium: %t, but the marker that lets pods start without the agent: %v", cilium, err)
			}
		})
	}
}

func TestModesThatDoNotEnforce(t *testing.T) {
	for _, mode := range []policy.Mode{{Enforcement: policy.EnforceNever}, {Enforcement: policy.EnforceAlways, Audit: true}} {
		onNode(t, func(n *testNode) {
			client := n.pod("east", "client", "10.1.1.2")
			ui := n.pod("east", policy.UIPolicy, "10.1.1.3")
			n.apply(cnp("client", "egressDeny: [{toEntities: [all]}]"))
			n.apply(knp(policy.UIPolicy, "policyTypes: [Egress]"))
			n.config.Mode = mode
			n.restart(client, ui)
			n.want(client, ui, true)
			n.want(ui, client, false)
			if audited := n.kernel.subjects[client.IfIndex].Audited != policy.NoSet; audited != mode.Audit {
				n.Errorf("%s: audited is %t", mode, audited)
			}

			put(n, n.tables.Nodes, identity.Node{Cluster: "east", Name: "node2", Release: version.Previous})
			n.must(n.config.Store.Put(n.Context(), reportsPrefix+"node2", []byte(`{"digest": "0", "mode": "default"}`)))
			s, err := n.status(n.Context())
			n.must(err)
			if !s.Policies[0].Audit || s.Policies[0].Ignored == mode.Audit || s.Policies[1].Audit ||
				fmt.Sprint(s.Waiting) != "[node node2 has the policy mode default]" {
				n.Errorf("%s: the status is %+v", mode, s)
			}
			var a peerResponse
			text, err := n.Answer(n.Context(), "west", []byte("{}"))
			if err != nil || json.Unmarshal(text, &a) != nil || len(a.Status.Problems) == 0 {
				n.Errorf("%s: the owner of a shared policy is told %s, %v", mode, text, err)
			}
		})
	}
}

func TestPoliciesArePendingWithAnUnsupportedNode(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.apply(cnp("client", "egressDeny: [{toEntities: [all]}]"))
		report, err := json.Marshal(nodeReport{Digest: n.applied.Load().digest})
		n.must(err)
		n.must(n.config.Store.Put(n.Context(), reportsPrefix+"node2", report))

		for release, unsupported := range map[string]bool{version.Previous: false, "0.5.0": true} {
			put(n, n.tables.Nodes, identity.Node{Cluster: "east", Name: "node2", Release: release})
			s, err := n.status(n.Context())
			n.must(err)

			named := strings.Contains(fmt.Sprint(s.Problems), "node node2 runs "+release)
			if s.Policies[0].Pending != unsupported || named != unsupported {
				n.Errorf("with a node of %s, the status is %+v", release, s)
			}
		}
	})
}

func TestUnknownModeIsAProblem(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.config.Mode = policy.Mode{Enforcement: policy.EnforceAlways, Problem: "no ConfigMap"}
		n.restart()
		if !strings.Contains(fmt.Sprint(n.Problems()), "uses always: no ConfigMap") {
			n.Errorf("the problems are %q", n.Problems())
		}
	})
}
