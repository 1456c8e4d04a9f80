package fanout

import (
	"context"
	"slices"
	"sync"
	"time"

	"causeway/observe/api"
	"causeway/observe/overview/incident"
)

// statusWitnesses is the number of nodes that also ask the peers and the API server for their
// reports. Those concern the whole cluster, and 1,000 requests at once would overload a peer.
const statusWitnesses = 8

// Status returns the cluster's status. The caller must not change it.
func (m *Mesh) Status(ctx context.Context) (*api.Status, error) {
	return m.statuses.get(ctx, struct{}{}, m.pollStatus)
}

// ownStatus returns this node's status, which the caller must not change.
func (m *Mesh) ownStatus(ctx context.Context, refresh bool) (*api.Status, error) {
	return m.ownStatuses.get(ctx, refresh, func(context.Context) (*api.Status, time.Duration, error) {
		began := time.Now()
		status := m.cfg.Status(refresh)
		if refresh {
			return status, 0, nil // Few nodes do this, and most of the time is a wait for the peers.
		}
		return status, reuseOfWork(time.Since(began)), nil
	})
}

func (m *Mesh) pollStatus(ctx context.Context) (*api.Status, time.Duration, error) {
	var (
		own    sync.WaitGroup
		status *api.Status
		err    error
	)
	own.Go(func() { status, err = m.ownStatus(ctx, true) })

	// The first by name are the same whichever node is asked.
	nodes := m.coverage()
	witnesses := slices.DeleteFunc(slices.Clone(nodes.asked), func(n Node) bool { return n.Down != "" })
	last := witnesses[min(len(witnesses), statusWitnesses)-1].Name

	var parts []api.Findings
	silent := poll(ctx, m, nodes.asked,
		func(n Node) request { return request{Operation: readStatus, Refresh: n.Name <= last} },
		func(n Node, f api.Findings) { parts = append(parts, attributed(f, m.fullName(n))) })

	own.Wait()
	if err != nil {
		return nil, 0, err
	}

	parts = append(parts, incident.FindingsOf(status), api.Findings{Silent: silent, Older: nodes.older})
	return incident.ForCluster(status, incident.Merge(parts...)), reuseOfQuery(len(nodes.asked)), nil
}

// attributed returns findings in which a node speaks only for itself.
func attributed(f api.Findings, node string) api.Findings {
	f.Answered = api.OneNode(node)
	f.Silent = nil
	f.Older = nil
	for i := range f.Causes {
		f.Causes[i].ReportedBy = f.Answered
	}
	for i := range f.Services {
		f.Services[i].ReportedBy = f.Answered
	}
	return f
}
