package relay

import (
	"fmt"

	"causeway/tunnel/transit"
	"causeway/tunnel/transit/internal/wire"
)

// detourState is why a path through a hub is down. A higher one comes from
// further along the path, and so wins if links or transit nodes disagree. Reach
// reports carry the numbers.
type detourState uint8

const (
	detourNoHub detourState = iota + 1
	detourHubDown
	detourSilent
	_ // reserved
	detourDenied
	detourNotRelayed
	detourPeerDown
)

// stateOf returns the state for a working link whose route carries no traffic.
func stateOf(r wire.Route) detourState {
	switch r.State {
	case 0:
		return detourSilent
	case wire.RouteDenied:
		return detourDenied
	case wire.RouteUnknown:
		return detourNotRelayed
	}
	return detourPeerDown
}

// String returns a value of [transit.PeerStatus.HubState].
func (s detourState) String() string {
	switch s {
	case 0:
		return transit.HubUp
	case detourNoHub, detourHubDown:
		return transit.HubUnreachable
	case detourDenied, detourNotRelayed:
		return transit.HubDenied
	case detourPeerDown:
		return transit.HubPeerUnreachable
	}
	return transit.HubUnknown
}

// explain describes the path from one cluster through a hub to another.
func (s detourState) explain(from, via, to string) string {
	switch s {
	case detourNoHub:
		return fmt.Sprintf("the hub %s is not a transit peer of %s: connect them with --path transit", via, from)
	case detourHubDown:
		return fmt.Sprintf("no link to the hub %s works, so nothing is known about %s: "+
			"run clustermesh troubleshoot %[1]s", via, to)
	case detourDenied:
		return fmt.Sprintf("the hub %s does not relay for %s: run in %[1]s: clustermesh hub allow %[2]s", via, from)
	case detourNotRelayed:
		return fmt.Sprintf("the hub %s does not relay for %s: connect them with --path transit if they are not, "+
			"and run in %[1]s: clustermesh hub allow %[2]s", via, to)
	case detourPeerDown:
		return fmt.Sprintf("the hub %s responds, but has no link to %s: run in %[1]s: clustermesh troubleshoot %[2]s",
			via, to)
	}
	return fmt.Sprintf("the hub %s has not reported on %s yet", via, to)
}

// explainDetour completes the status of a peer behind a hub. why is 0 unless a
// transit node of this cluster has reported one.
func explainDetour(status *transit.PeerStatus, self string, why detourState) {
	switch {
	case status.Up:
		status.HubState = transit.HubUp
		status.Reason = transit.ReasonHub
		status.Error = ""
	case why == 0:
		status.HubState = transit.HubUnknown
	default:
		status.HubState, status.Error = why.String(), why.explain(self, status.Hub, status.Cluster)
	}
}
