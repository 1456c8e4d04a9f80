package policies

import (
	"context"

	"causeway/observe/api"
)

// notSyncedMessage is the reason why an agent that has started without etcd explains
// nothing. The kernel still enforces the previous agent's state, but the tables
// lack the other nodes' pods, which would pass for external addresses.
const notSyncedMessage = "this agent has not read its cluster's etcd since it started, so it does not know all pods"

func (p *Policies) synced() bool {
	select {
	case <-p.cfg.Listed:
		return true
	default:
		return p.cfg.Listed == nil
	}
}

// currentSynced is current for callers that evaluate connections. It waits
// briefly for the first sync, which is in progress after every start.
func (p *Policies) currentSynced(ctx context.Context) (*snapshot, error) {
	if !p.synced() {
		wait, cancel := context.WithTimeout(ctx, admitTimeout)
		defer cancel()
		select {
		case <-p.cfg.Listed:
		case <-wait.Done():
			return nil, api.Unavailable("%s; ask another node, or see clustermesh status for the cause",
				notSyncedMessage)
		}
	}
	return p.current(ctx)
}
