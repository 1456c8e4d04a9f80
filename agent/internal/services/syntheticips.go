package services

import (
	"encoding/json"
	"net/netip"
	"os"
	"slices"

	"github.com/cilium/statedb"

	"causeway/agent/internal/statefile"
	"causeway/identity"
	"causeway/lb"
)

// A host reaches a Service that only peers declare at their cluster IPs. Those are
// unusable if a Service CIDR has no alias, or if the guard rejects them. The Service
// then gets a synthetic IP, which only this node knows. Unlike a local declaration,
// that needs no etcd, and leaves the peers' settings in force.

// syntheticIPs allocates synthetic IPs.
type syntheticIPs struct {
	cidr   netip.Prefix
	byName map[lb.Name]netip.Addr
	taken  map[netip.Addr]bool
	// displaced holds the few IPs that do not follow from a name's hash. They are
	// saved in file, so that a restart does not swap two Services.
	displaced map[netip.Addr]lb.Name
	file      string
}

// EnableSyntheticIPs gives an IP from an IPv4 CIDR to peers' Services that have no
// usable one. Call it before Run.
func (b *Deriver) EnableSyntheticIPs(cidr netip.Prefix, file string) {
	s := &syntheticIPs{
		cidr: cidr, file: file,
		byName: map[lb.Name]netip.Addr{}, taken: map[netip.Addr]bool{},
		displaced: map[netip.Addr]lb.Name{},
	}
	var saved map[netip.Addr]lb.Name
	if data, err := os.ReadFile(file); err == nil && json.Unmarshal(data, &saved) == nil {
		for ip, name := range saved {
			s.byName[name] = ip
			s.taken[ip] = true
			s.displaced[ip] = name
		}
	}
	b.synthetic = s
}

// withSyntheticIP returns the arguments for lb.Resolve.
func (b *Deriver) withSyntheticIP(
	read statedb.ReadTxn, name lb.Name, view lb.ServiceView,
) (lb.ServiceView, lb.Guard) {
	if b.synthetic == nil {
		return view, b.guard
	}

	if len(view.Declared) == 0 {
		b.synthetic.release(name)
	}

	i := b.needsSyntheticIP(read, view)
	if i < 0 {
		return view, b.guard
	}

	ip, err := b.synthetic.allocate(name)
	if err != nil { // The BPF maps fill up long before the CIDR.
		return view, b.guard
	}

	view.Declared = slices.Clone(view.Declared)
	view.Declared[i].ClusterIPs = append(slices.Clone(view.Declared[i].ClusterIPs), ip)
	return view, func(cluster string, a netip.Addr) string {
		if a == ip {
			return ""
		}
		return b.guard(cluster, a)
	}
}

// needsSyntheticIP returns the index of a declaration that has lost its IPv4 address,
// or -1 if there is none or another will do.
func (b *Deriver) needsSyntheticIP(read statedb.ReadTxn, view lb.ServiceView) int {
	lost := -1
	for i, s := range view.Declared {
		usable := func(ip netip.Addr) bool { return ip.Is4() && b.guard(s.Cluster, ip) == "" }
		switch {
		case s.Cluster == view.Self, s.Global && slices.ContainsFunc(s.ClusterIPs, usable):
			return -1
		case !s.Global || s.Headless:
		case len(s.ClusterIPs) == 0, slices.ContainsFunc(s.ClusterIPs, netip.Addr.Is4), b.lacksAlias(read, s.Cluster):
			lost = i
		}
	}
	return lost
}

// lacksAlias reports whether the tables omit a peer's IPv4 cluster IPs.
func (b *Deriver) lacksAlias(read statedb.ReadTxn, cluster string) bool {
	peer, _, ok := b.tables.Peers.Get(read, b.tables.Peers.ByKey(cluster))
	return ok && slices.ContainsFunc(peer.Object.Aliases, func(a identity.Alias) bool {
		return !a.Local.IsValid()
	})
}

func (s *syntheticIPs) allocate(name lb.Name) (netip.Addr, error) {
	if ip, ok := s.byName[name]; ok {
		return ip, nil
	}

	tries := 0
	ip, err := lb.AllocateClusterIP(s.cidr, name, func(ip netip.Addr) bool { tries++; return s.taken[ip] })
	if err != nil {
		return ip, err
	}

	s.byName[name] = ip
	s.taken[ip] = true
	if tries > 1 {
		s.displaced[ip] = name
		s.save()
	}
	return ip, nil
}

func (s *syntheticIPs) release(name lb.Name) {
	ip := s.byName[name]
	delete(s.byName, name)
	delete(s.taken, ip)
	if _, saved := s.displaced[ip]; saved {
		delete(s.displaced, ip)
		s.save()
	}
}

func (s *syntheticIPs) save() {
	data, _ := json.Marshal(s.displaced) // Its types cannot fail.
	_ = statefile.Save(s.file, data)     // It is retried.
}
