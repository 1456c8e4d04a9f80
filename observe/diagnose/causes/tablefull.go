package causes

import (
	"fmt"
	"slices"
	"time"

	"causeway/lb/outcome"
	"causeway/observe/flow"
)

// tableFullWindow is how long a node's drop explains refusals. Nodes report only some drops.
const tableFullWindow = 10 * time.Second

// foundTableFull reports whether an attempt was rejected for lack of room in a connection
// table. To its client, that looks like a backend that refuses.
func (d *diagnosis) foundTableFull(a *attempt) bool { return d.tableFullDrop(a) != nil }

// tableFullDrop returns the drop that explains an attempt, or nil.
func (d *diagnosis) tableFullDrop(a *attempt) *attempt {
	if a.reason() == flow.ReasonTableFull {
		return a
	}
	if a.failure != outcome.FailureRefused && a.reason() != "connect failed" {
		return nil
	}

	drops := d.tableDrops[a.to.Cluster+"/"+a.to.Node]
	i, _ := slices.BinarySearchFunc(drops, a.at.Add(-tableFullWindow), func(drop *attempt, t time.Time) int {
		return drop.at.Compare(t)
	})
	if i < len(drops) && drops[i].at.Sub(a.at) < tableFullWindow {
		return drops[i]
	}
	return nil
}

func tableFull(node string) finding {
	return like(Dropped, blocker, flow.ReasonTableFull+node, func(f *finding) (string, string) {
		// Only a proxy's own records name the pod behind its connections.
		var pods []string
		for _, a := range f.failures {
			if a.from.Pod != "" {
				pods = append(pods, podName(a.from))
			}
		}
		clients := list(pods)
		if clients == "" {
			clients = f.clients()
		}

		return fmt.Sprintf("traffic from %s to %s fails on %s: %s", clients, f.target, node, flow.ReasonTableFull),
			"close that client's unused connections, or raise --max-connections; see clustermesh status on " + node
	})
}
