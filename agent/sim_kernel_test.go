package agent

import (
	"iter"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"causeway/datapath"
	"causeway/identity"
	"causeway/lb"
	"causeway/policy"
	"causeway/testbed/sim/history"
)

// simKernel stands in for the BPF maps. Like them, it outlives an agent but not a reboot.
// It implements policies.KernelMaps and blackholeRoutes.
type simKernel struct {
	node    history.Node
	address netip.Addr
	traffic *simTraffic
	log     *slog.Logger

	// mu is that of traffic.
	mu         *sync.Mutex
	tunnels    map[netip.Addr]identity.Tunnel
	addresses  map[netip.Prefix]identity.Address
	endpoints  map[netip.Addr]identity.Endpoint
	frontends  map[lb.FrontendKey]lb.Frontend
	targets    map[lb.TargetKey]lb.Target
	blackholes []netip.Prefix
	loaded     bool
	sets       map[policy.ID]*policy.Set
	subjects   map[int]datapath.Subject
	// pods has the running pods, by interface index.
	pods map[int]identity.Endpoint
	// widest accumulates the facts after every write.
	widest map[history.Fact]history.Value
}

// newSimKernel replaces a machine's kernel with an empty one.
func newSimKernel(m *simMachine) *simKernel {
	traffic := m.world.simTraffic
	k := &simKernel{
		node: m.Node, address: m.address, traffic: traffic, mu: &traffic.mu, log: m.world.log.With("on", m.String()),
		tunnels: map[netip.Addr]identity.Tunnel{}, addresses: map[netip.Prefix]identity.Address{},
		endpoints: map[netip.Addr]identity.Endpoint{},
		frontends: map[lb.FrontendKey]lb.Frontend{}, targets: map[lb.TargetKey]lb.Target{},
		sets: map[policy.ID]*policy.Set{}, subjects: map[int]datapath.Subject{}, pods: map[int]identity.Endpoint{},
		widest: map[history.Fact]history.Value{},
	}
	traffic.change(func() { traffic.kernels[m.address] = k })
	return k
}

func (k *simKernel) write(change func()) error {
	k.traffic.change(func() {
		change()
		k.addFacts(k.widest)
	})
	return nil
}

// lookUp returns the address entry with the longest prefix that has an IP.
func (k *simKernel) lookUp(ip netip.Addr) (identity.Address, bool) {
	for bits := ip.BitLen(); bits >= 0; bits-- {
		if entry, ok := k.addresses[netip.PrefixFrom(ip, bits).Masked()]; ok {
			return entry, true
		}
	}
	return identity.Address{}, false
}

// chooses reports whether a frontend leads to a target.
func (k *simKernel) chooses(t lb.Target) bool {
	for _, f := range k.frontends {
		if leadsTo(f, t) {
			return true
		}
	}
	return false
}

func leadsTo(f lb.Frontend, t lb.Target) bool {
	return t.Port == f.ServicePort && !f.Excluded.Has(t.ClusterID)
}

// addFacts adds what a packet would find.
func (k *simKernel) addFacts(facts map[history.Fact]history.Value) {
	for link, pod := range k.pods {
		set := k.sets[k.subjects[link].Set]
		open := set == nil || set.Judge(policy.Ingress, nil, policy.TCP, 8080, true).Allowed
		facts[history.Fact{Kind: history.Policy, Of: pod.Namespace}] |= history.OpenIf(open)
	}

	for _, f := range k.frontends {
		namespace := f.ServicePort.Service.Namespace
		if f.Cluster == k.node.Cluster {
			facts[history.Fact{Kind: history.Control, Of: namespace}] |= history.OpenIf(!f.Restricted)
		}
		for t := range k.targetsOf(f) {
			if t.Cluster != k.node.Cluster {
				facts[history.Fact{Kind: history.Boundary, Of: namespace}] |= history.Open
				facts[history.Fact{Kind: history.Import, Of: t.Cluster}] |= history.NamespaceBits(func(name string) bool {
					return name == namespace
				})
			}
		}
	}
}

func (k *simKernel) targetsOf(f lb.Frontend) iter.Seq[lb.Target] {
	return func(yield func(lb.Target) bool) {
		for _, t := range k.targets {
			if leadsTo(f, t) && !yield(t) {
				return
			}
		}
	}
}

func (k *simKernel) observe() history.Observation {
	k.mu.Lock()
	defer k.mu.Unlock()
	seen := history.Observation{Facts: map[history.Fact]history.Value{}, Widest: k.widest, Backends: map[string][]string{}}
	k.widest = map[history.Fact]history.Value{}

	// These facts are about backends, which may be missing.
	for _, namespace := range history.Namespaces {
		seen.Facts[history.Fact{Kind: history.Boundary, Of: namespace}] = history.Closed
	}
	for _, peer := range history.Clusters {
		seen.Facts[history.Fact{Kind: history.Import, Of: peer}] = history.Closed
	}
	k.addFacts(seen.Facts)

	for _, f := range k.frontends {
		var nodes []string
		for t := range k.targetsOf(f) {
			nodes = append(nodes, t.Cluster+"/"+t.Node)
		}
		slices.Sort(nodes)
		seen.Backends[f.ServicePort.Service.Namespace] = nodes
	}
	return seen
}

func (k *simKernel) origin(id string) datapath.Origin {
	k.mu.Lock()
	defer k.mu.Unlock()
	return datapath.Origin{ID: id, Empty: len(k.frontends) == 0}
}

func (k *simKernel) Blackholes() ([]netip.Prefix, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.blackholes, nil
}

func (k *simKernel) SetBlackholes(all []netip.Prefix) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.blackholes = slices.Compact(slices.SortedFunc(slices.Values(all), netip.Prefix.Compare))
	return nil
}

func (k *simKernel) Loaded() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.loaded
}

func (k *simKernel) Open() error                { return k.write(func() { k.loaded = true }) }
func (k *simKernel) PutSet(s *policy.Set) error { return k.write(func() { k.sets[s.ID] = s }) }
func (k *simKernel) Move(s datapath.Subject) error {
	return k.write(func() { k.subjects[s.IfIndex] = s })
}

func (k *simKernel) Prune(isPod func(int) bool) error {
	return k.write(func() { maps.DeleteFunc(k.subjects, func(link int, _ datapath.Subject) bool { return !isPod(link) }) })
}

// The histories' policies name no peers, so the remaining maps make no difference.

func (*simKernel) PutRanges(*policy.Index, func(policy.ID) bool) error                   { return nil }
func (*simKernel) PutPodCIDRs(*policy.Index, []netip.Prefix, func(policy.ID) bool) error { return nil }
func (*simKernel) PutIdentity(identity.Number, []policy.ID, func(policy.ID) bool) error  { return nil }
func (*simKernel) AddPeers([]policy.ID, func(identity.Number) bool) error                { return nil }
func (*simKernel) PutNodeAddresses(map[netip.Addr]identity.Number) error                 { return nil }
func (*simKernel) PutAuthRoles(map[identity.Number]datapath.AuthRole, bool) error        { return nil }
func (*simKernel) PutOrigins(datapath.Origins) error                                     { return nil }
func (*simKernel) AsksNodes() bool                                                       { return false }
func (*simKernel) PutAskedNodes(map[netip.Addr]datapath.AskedNode, bool) error           { return nil }
func (*simKernel) CacheAnswers() error                                                   { return nil }
func (*simKernel) Readmit(map[int]map[policy.ID]policy.Pattern) error                    { return nil }
func (*simKernel) Attach(int) error                                                      { return nil }
func (*simKernel) PruneIdentities(func(identity.Number) bool) error                      { return nil }
func (*simKernel) PeersInUse() map[policy.ID]bool                                        { return map[policy.ID]bool{} }
func (*simKernel) PodCIDRs() []netip.Prefix                                              { return nil }
func (*simKernel) Resolved(netip.Addr) (map[netip.Addr][]string, error)                  { return nil, nil }
func (*simKernel) HostAddresses() ([]netip.Addr, error)                                  { return nil, nil }
func (*simKernel) NeedsFrontends() bool                                                  { return false }
func (*simKernel) HasCiliumInterface() bool                                              { return false }
