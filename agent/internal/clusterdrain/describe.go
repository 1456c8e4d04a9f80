package clusterdrain

import (
	"iter"

	"causeway/lb"
	"causeway/observe/api"
)

// describe returns which services and peers a drain affects.
func (d *Drainer) describe() *api.ClusterDrainResult {
	result := &api.ClusterDrainResult{Cluster: d.Cluster}
	t := d.Tables
	txn := d.Tables.DB.ReadTxn()
	for row := range t.Services.Prefix(txn, t.Services.ByKey(d.Cluster+"/")) {
		service := row.Object
		if !service.Global || service.Headless {
			continue
		}
		served, remains := servedHere(t.EachTargetOf(txn, service.Name))
		if served {
			result.Services++
		}
		if _, derived := service.DerivedOf(); served && !remains && !derived && service.SyncsSlices() {
			result.Mirrored = append(result.Mirrored, service.Name.String())
		}
		if remains {
			name, derived := service.DerivedOf()
			if !derived {
				name = service.Name
			}
			result.Remaining = append(result.Remaining, name.String())
		}
	}
	for _, peer := range d.Peers() {
		switch {
		case peer.State == "left":
		case peer.State != "connected":
			result.UnreachablePeers = append(result.UnreachablePeers, peer.Name)
		}
	}
	return result
}

// servedHere reports whether a service has ready local backends, and whether
// some port has no others that could take over.
func servedHere(targets iter.Seq[lb.Target]) (served, remains bool) {
	here := map[lb.PortKey]bool{}
	elsewhere := map[lb.PortKey]bool{}
	for t := range targets {
		switch {
		case !t.Port.Whole() || t.NodeDown || t.Terminating:
		case t.Local:
			here[t.Port] = true
		case !t.Drained:
			elsewhere[t.Port] = true
		}
	}
	for port := range here {
		remains = remains || !elsewhere[port]
	}
	return len(here) > 0, remains
}
