package links

import (
	"slices"
	"time"

	"causeway/identity"
)

// unreachable reports whether the agent's own probes have found a node unreachable.
// Status reports that separately, so it is neither packet loss nor a blocked port.
func (ls *Links) unreachable(node identity.NodeName) bool {
	t := ls.cfg.Tables
	row, _, ok := t.Liveness.Get(t.DB.ReadTxn(), t.Liveness.ByKey(node.String()))
	return ok && !row.Object.ProbeFailed.IsZero()
}

// doubt has a node checked that did not reply. In a large mesh, it may not be
// watched otherwise.
func (ls *Links) doubt(node identity.NodeName) {
	if ls.cfg.Doubt != nil {
		ls.cfg.Doubt(node)
	}
}

// trackOutage runs after each probe. When a reply ends an outage, it discards the
// echoes lost in it, which would count as packet loss for a whole window.
func (l *link) trackOutage(nodes []identity.Node) {
	s := l.snapshot()
	if s.lastReply.Before(s.lastProbe) {
		l.doubt(s.node.NodeName())
	} else if len(l.inOutage) > 0 {
		l.mu.Lock()
		l.state.window = slices.DeleteFunc(l.state.window, func(e echoResult) bool {
			return !e.ok && l.inOutage[e.node]
		})
		l.mu.Unlock()
		clear(l.inOutage)
	}
	for _, n := range nodes {
		if s.silent(time.Now()) || l.unreachable(n.NodeName()) {
			if l.inOutage == nil {
				l.inOutage = map[identity.NodeName]bool{}
			}
			l.inOutage[n.NodeName()] = true
		}
	}
}

// reachableNodes returns the nodes of the local cluster to monitor.
func (o *Own) reachableNodes() []identity.Node {
	return slices.DeleteFunc(o.Links.NodesToAsk(o.Cluster), func(n identity.Node) bool {
		return o.Links.unreachable(n.NodeName())
	})
}

// doubtSilent has the nodes checked that have not replied since the given time.
func (o *Own) doubtSilent(since time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for name, p := range o.paths {
		if p.lastReply.Before(since) {
			o.Links.doubt(name)
		}
	}
}
