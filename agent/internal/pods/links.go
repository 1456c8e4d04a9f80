package pods

import (
	"errors"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/wait"
)

// podLinks manages the interfaces between the node and its pods. Outside tests
// it calls package datapath.
type podLinks interface {
	Create(ep identity.Endpoint) (datapath.PodLink, error)
	// Find looks up an interface by its host-side name and reports whether it
	// exists.
	Find(hostLink string) (datapath.PodLink, bool, error)
	Repair(ep identity.Endpoint) error
	Delete(hostLink string) error
	// Keep repairs interfaces that were modified externally.
	Keep(pods []identity.Endpoint, repair Repair) error
}

// Repair runs a repair now or defers it. See tunnel.Repairs.Do.
type Repair = func(kind, thing string, repair func() error) bool

// KeepLinks restores the configuration of the pods' host-side interfaces. It
// blocks pods from being added or deleted meanwhile. Vanished pods are left to
// Run, because releasing their identities blocks on etcd.
func (p *Pods) KeepLinks(repair Repair) error { return p.registry.keepLinks(repair) }

func (r *registry) keepLinks(repair Repair) error {
	wait.Notify(r.linksChanged)
	r.mu.Lock()
	defer r.mu.Unlock()
	pods, forwarders := r.byKind()
	return errors.Join(r.links.Keep(pods, repair), keepForwarders(forwarders, r.cfg.forwarderFirewall(), repair))
}

// findLink returns a pod's interface, or false if it no longer exists.
func (r *registry) findLink(ep identity.Endpoint) (datapath.PodLink, bool, error) {
	link, ok, err := r.links.Find(ep.HostLink)
	if r.cfg.Node.Numbered() && link.IfIndex != ep.IfIndex {
		// Calico and Azure CNI give all links one MAC, and Calico gives a recreated
		// pod's link the same name. The old address may be on another node by now.
		return link, false, err
	}
	return link, ok && !(ep.Chained && isDifferentLink(link, ep)), err
}

type kernelLinks struct{}

func podLinkConfig(ep identity.Endpoint) datapath.PodLinkConfig {
	return datapath.PodLinkConfig{
		NetNS: ep.NetNS, HostLink: ep.HostLink, Interface: ep.Interface, Address: ep.Address, Address6: ep.Address6,
		MTU: ep.MTU,
	}
}

func (kernelLinks) Create(ep identity.Endpoint) (datapath.PodLink, error) {
	return datapath.CreatePodLink(podLinkConfig(ep))
}

func (kernelLinks) Find(hostLink string) (datapath.PodLink, bool, error) {
	return datapath.PodLinkExists(hostLink)
}

func (kernelLinks) Repair(ep identity.Endpoint) error {
	cfg := podLinkConfig(ep)
	cfg.HostMAC = ep.HostMAC
	return datapath.RepairPodLink(cfg, ep.MAC)
}

func (kernelLinks) Delete(hostLink string) error { return datapath.DeletePodLink(hostLink) }

// Keep repairs interfaces whose configuration has drifted.
func (kernelLinks) Keep(pods []identity.Endpoint, repair Repair) error {
	if len(pods) == 0 {
		return nil
	}
	links := make([]datapath.PodLinkConfig, len(pods))
	for i, ep := range pods {
		links[i] = podLinkConfig(ep)
		links[i].HostMAC = ep.HostMAC
	}
	wrong, err := datapath.WrongPodLinks(links)
	for _, i := range wrong {
		repair("link", "interface "+pods[i].HostLink+" of pod "+pods[i].ID(), func() error {
			return kernelLinks{}.Repair(pods[i])
		})
	}
	return err
}
