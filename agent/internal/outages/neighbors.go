package outages

import (
	"fmt"
	"strings"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/identity"
	"causeway/internal/problem"
)

// minSilence outlasts a node's start, and gossip's verdict on one that has failed.
const minSilence = 10 * time.Second

// SilentNeighbors describes the live nodes of this cluster that do not respond to
// this node. Path checks skip them in chained mode.
func SilentNeighbors(self identity.NodeName, nodes []gossip.NodeOverview) problem.List {
	var silent []string
	for _, n := range nodes {
		if n.State == identity.NodeAlive && n.Silent >= minSilence {
			silent = append(silent, n.NodeName().String())
		}
	}
	if len(silent) == 0 {
		return nil
	}
	names := strings.Join(silent[:min(len(silent), 3)], ", ")
	if len(silent) > 3 {
		names += fmt.Sprintf(" and %d more nodes", len(silent)-3)
	}
	return problem.List{problem.New(problem.Unreachable,
		"%s gets no reply from %s, which other nodes reach; the backends there stay in service, "+
			"since the primary CNI plugin carries that traffic", self, names).
		Fix("check the network between the nodes")}
}
