package agent

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"causeway/agent/internal/problems"
	"causeway/clustermesh/table"
	"causeway/internal/problem"
	"causeway/observe/api"
)

// resourceInterval is how often resources are read while nobody asks for them.
const resourceInterval = 10 * time.Second

// ReportResources registers a source of Status.Resources, from which metrics,
// alerts and problems derive. Each name needs an entry in
// internal/resources/kinds.go.
//
// The source is called for every status and scrape once all parts have started,
// never concurrently, so it must cache what is slow to count. A resource's first
// reading is the baseline for its losses: report it before it has any, and omit
// it while its counter is unknown.
func (r *runner) ReportResources(source func() []api.ResourceUsage) { r.resources.Add(source) }

// consumerName returns the ResourceUsage.Heaviest for an IP: NAMESPACE/POD for a
// pod of this node, a description for a node's proxy, the IP itself for any other, and
// "" for the zero value.
func consumerName(tables *table.Tables, ip netip.Addr) string {
	ip = ip.Unmap()
	if !ip.IsValid() {
		return ""
	}
	return cmp.Or(podAt(tables, ip), proxyAt(tables, ip), ip.String())
}

// proxyAt describes the clients that a node hides behind an IP, or returns "".
func proxyAt(tables *table.Tables, ip netip.Addr) string {
	for node := range tables.Nodes.Objects(tables.DB.ReadTxn()) {
		if slices.Contains(node.PodSides(), ip) {
			return "a client of the proxy on " + node.NodeName().String()
		}
	}
	return ""
}

// podAt returns NAMESPACE/POD of this node's pod with an IP, or "".
func podAt(tables *table.Tables, ip netip.Addr) string {
	for row := range tables.Endpoints.All(tables.DB.ReadTxn()) {
		if slices.Contains(row.Object.Addresses(), ip) {
			return row.Object.ID()
		}
	}
	return ""
}

// resourcesPart reports the bounded resources that other parts have registered.
type resourcesPart struct {
	noClose
	log *slog.Logger
}

func (p *resourcesPart) Start(_ context.Context, r *runner) error {
	r.problems.RegisterSection(problems.Resources, func(s *api.Status) (found problem.List) {
		s.Resources, found = r.resources.Read(time.Now())
		return found
	})
	r.Go(func(ctx context.Context) error {
		var logged int
		var loggedAt time.Time
		for tick := time.Tick(resourceInterval); ; {
			// The log still names the heaviest pod when the problem has cleared.
			_, found := r.resources.Read(time.Now())
			if len(found) > logged || (len(found) > 0 && time.Since(loggedAt) > 5*time.Minute) {
				p.log.Warn("resources are exhausted", "problems", found.Messages())
				loggedAt = time.Now()
			}
			logged = len(found)
			select {
			case <-tick:
			case <-ctx.Done():
				return nil
			}
		}
	})
	return nil
}
