package clusterdrain

import (
	"iter"

	"causeway/lb"
	"causeway/observe/api"
)

// describe returns which services a drain affects.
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
	return result
}

// unreachable returns the names of the peers that should be connected, and are not.
func unreachable(peers []api.Peer) (names []string) {
	for _, peer := range peers {
		if peer.State != "left" && peer.State != "connected" {
			names = append(names, peer.Name)
		}
	}
	return names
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
