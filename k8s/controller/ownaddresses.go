package controller

import (
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/objects"
	"causeway/lb/routing"
)

// ownAddresses indexes the IPs of the cluster's Nodes and Services. Its zero value is empty.
type ownAddresses struct {
	of    map[routing.ID][]netip.Addr
	count map[netip.Addr]int
}

// update takes a changed object, or nil for a deleted one. It reports whether that has
// changed any IP.
func (a *ownAddresses) update(id routing.ID, o objects.Object) bool {
	now := addressesOf(o)
	if slices.Equal(a.of[id], now) {
		return false
	}
	if a.of == nil {
		a.of = map[routing.ID][]netip.Addr{}
		a.count = map[netip.Addr]int{}
	}

	for _, ip := range a.of[id] {
		a.count[ip]--
		if a.count[ip] == 0 {
			delete(a.count, ip)
		}
	}

	a.of[id] = now
	for _, ip := range now {
		a.count[ip]++
	}
	if len(now) == 0 {
		delete(a.of, id)
	}

	return true
}

// addressesOf omits a Service's externalIPs. Any namespace can set those, and could then
// withdraw another namespace's server.
func addressesOf(o objects.Object) (ips []netip.Addr) {
	var texts []string
	switch o := o.(type) {
	case *corev1.Node:
		for _, address := range o.Status.Addresses {
			texts = append(texts, address.Address)
		}
	case *corev1.Service:
		texts = slices.Clone(o.Spec.ClusterIPs)
		for _, ingress := range o.Status.LoadBalancer.Ingress {
			texts = append(texts, ingress.IP)
		}
	}

	for _, text := range texts {
		if ip, err := netip.ParseAddr(text); err == nil {
			ips = append(ips, ip)
		}
	}

	return ips
}
