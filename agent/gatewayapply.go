package agent

import (
	"net/http"
	"slices"
	"time"

	gatewayobjects "causeway/agent/internal/gateway/objects"
	gatewayview "causeway/agent/internal/gateway/view"
	"causeway/agent/peers"
)

// peerSyncWait is how long a new agent waits for its peers' Services before it
// may translate gateway objects. A peer that is down must not block changes.
const peerSyncWait = 10 * time.Second

// setupGatewayObjects creates the store of "clustermesh gateway apply".
func (a *agent) setupGatewayObjects() {
	started := time.Now()
	unsynced := func(c *peers.Channel) bool { return !a.channels.IsSynced(c.ID) }
	a.gatewayObjects = gatewayobjects.New(gatewayobjects.Config{
		Tables: a.tables, Store: a.own().Store, Cluster: a.cfg.Cluster.Name, Node: a.cfg.Node.Name,
		Chained: a.cfg.Cluster.Chained, Kubernetes: a.cfg.Kubernetes.Enabled(), Log: a.log,
		Ready: func() bool {
			peersKnown := a.channels.Settled("")
			return !unsynced(a.own()) && (peersKnown && !slices.ContainsFunc(a.channels.OfPeers(), unsynced) ||
				time.Since(started) > peerSyncWait)
		},
	})
}

// gatewayAPI returns the handlers behind "clustermesh gateway".
func (a *agent) gatewayAPI() []interface{ Handle(*http.ServeMux) } {
	return []interface{ Handle(*http.ServeMux) }{a.gatewayObjects, gatewayview.View{
		Tables: a.tables, Listed: a.gatewayRows.Listed, Announcements: a.gatewayPath.Announcements,
		Problems: a.gatewayObjects.Problems,
	}}
}
