package fanout

import (
	"context"
	"slices"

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

func (m *Mesh) pollStatus(ctx context.Context) (*api.Status, int) {
	own := make(chan *api.Status, 1)
	go func() { own <- m.cfg.Status(true) }()

	// The first by name are the same whichever node is asked.
	nodes := m.coverage()
	witnesses := slices.DeleteFunc(slices.Clone(nodes.asked), func(n Node) bool { return n.Down != "" })
	last := witnesses[min(len(witnesses), statusWitnesses)-1].Name

	var parts []api.Findings
	silent := poll(ctx, m, nodes.asked,
		func(n Node) request { return request{Operation: readStatus, Refresh: n.Name <= last} },
		func(n Node, f api.Findings) { parts = append(parts, attributed(f, m.fullName(n))) })

	status := <-own
	parts = append(parts, incident.FindingsOf(status), api.Findings{Silent: silent, Older: nodes.older})
	return incident.ForCluster(status, incident.Merge(parts...)), len(nodes.asked)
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
