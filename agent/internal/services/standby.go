package services

import (
	"causeway/internal/cilium"
	"causeway/lb"
)

// SetHandover leaves the global services that h does not cover to Cilium's
// ClusterMesh. It never blocks.
func (b *Deriver) SetHandover(h cilium.Handover) {
	b.handover.Store(&h)
	b.Recheck()
}

// standBy turns off such a service's frontends. They and their targets stay in the
// datapath for the connections that are open when it is given back.
func standBy(h *cilium.Handover, view *lb.ServiceView, frontends []lb.Frontend) {
	if h == nil {
		return
	}
	if own := view.Of(view.Self); own != nil && lb.InClusterMesh(own) && !h.Covers(own.Name.String()) {
		for i, f := range frontends {
			// Cilium knows neither shadow addresses, peers' cluster IPs nor access controls.
			frontends[i].PolicyOnly = !f.L7 && f.Cluster == view.Self && !f.ProxyOnly()
		}
	}
}
