package policies

import (
	"fmt"
	"testing"
	"time"
)

func TestNewPodDoesNotWaitForPeers(t *testing.T) {
	const toWest = "egress: [{toEndpoints: [{matchLabels: {app: %s, io.cilium.k8s.policy.cluster: west}}]}]"
	onNode(t, func(n *testNode) {
		client := n.pod("east", "client", "10.1.1.2")
		friend := n.pod("west", "friend", "10.2.1.3")
		foe := n.pod("west", "foe", "10.2.1.4")
		n.apply(cnp("client", fmt.Sprintf(toWest, "friend")))
		n.apply(cnp("late", fmt.Sprintf(toWest, "foe")))
		n.kernel.afterWrite = func() { n.want(client, friend, true); n.want(client, foe, false) }
		n.config.Mesh = fakeMesh{westDown: true}
		n.launch(client)
		began := time.Now()
		late := n.pod("east", "late", "10.1.1.5")
		n.must(n.Admit(n.Context(), late))
		if time.Since(began) > time.Second {
			n.Errorf("the pod waited %v", time.Since(began))
		}
		n.want(late, friend, false)
		n.want(late, foe, false)
		n.announce("west", foe)
		n.want(late, foe, true)
	})
}

func TestPoliciesThatWaitForPeers(t *testing.T) {
	for name, rules := range map[string]string{
		"deny":       "egressDeny: [{toEndpoints: [{matchLabels: {app: foe}}]}]",
		"CIDR":       "egress: [{toCIDR: [10.2.0.0/16]}]",
		"named port": "egress: [{toEndpoints: [{}], toPorts: [{ports: [{port: http}]}]}]",
		"L7":         `egress: [{toEndpoints: [{}], toPorts: [{ports: [{port: "80", protocol: TCP}], rules: {http: [{method: GET}]}}]}]`,
		"shared":     toFriend,
	} {
		t.Run(name, func(t *testing.T) {
			onNode(t, func(n *testNode) {
				client := n.pod("east", "client", "10.1.1.2")
				n.apply(cnp("client", rules))
				if name == "shared" {
					n.declare(acceptWest)
				}
				n.config.Mesh = fakeMesh{westDown: true}
				n.launch(client)
				began := time.Now()
				n.must(n.Admit(n.Context(), client))
				if time.Since(began) < storeSyncTimeout {
					n.Errorf("the pod waited only %v", time.Since(began))
				}
			})
		})
	}
}
