package policies

import (
	"fmt"
	"strings"
	"testing"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/version"
)

func TestExplainFollowsAPeersPodToAServerOfANode(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.withPorts()
		v := n.Policies.cfg.view()
		guest, err := v.locate("west/default/guest", false)
		if err != nil {
			n.Fatal(err)
		}
		const question, network = "west/default/guest node/node2 10250", "network's firewalls"
		explain := func(want, release string, path identity.Path) string {
			sender := identity.Node{Cluster: guest.node.Cluster, Name: guest.node.Node, Release: release, Path: path}
			put(n, n.tables.Nodes, sender)
			return fmt.Sprint(n.wantWays(question, want))
		}

		if got := explain("+node/east/node2", version.Number, ""); !strings.Contains(got, network) {
			n.Errorf("on the direct path, no step names the network: %s", got)
		}
		if got := explain("+node/east/node2", version.Previous, ""); strings.Contains(got, network) {
			n.Errorf("a pod of the previous release takes the network: %s", got)
		}
		if got := explain("-node/east/node2", version.Number, identity.PathTransit); !strings.Contains(got, datapath.DropHostClosed) {
			n.Errorf("behind NAT, the port is not closed: %s", got)
		}
	})
}
