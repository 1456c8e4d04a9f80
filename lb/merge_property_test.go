package lb

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"testing"

	"causeway/internal/l4"
)

// world holds the clusters' services and backends. It is small, so that names,
// ports and addresses collide.
type world struct {
	services map[string]Service // by cluster and name
	backends map[string]Backend
}

var (
	worldClusters = []string{"east", "west", "north"}
	worldNames    = []Name{{"web", "shop"}, {"web", "cart"}}
	worldNodes    = []string{"node1", "node2", ""} // the local node is node1 in each cluster
)

// targetCache is one cluster's incrementally maintained targets. A backend's targets
// are recomputed when it or one of its service's declarations changes.
type targetCache map[string][]Target

// After any history, updating targets one backend at a time gives the same
// result as computing them from scratch by the documented rules.
func TestTargetsOneByOne(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 4))
	for range 50 {
		w := world{map[string]Service{}, map[string]Backend{}}
		keeps := map[string]targetCache{"east": {}, "west": {}, "north": {}}
		for step := range 60 {
			name, backend := w.change(random)
			for self, keep := range keeps {
				if backend != "" {
					keep.update(w, self, backend)
				} else {
					for key, b := range w.backends {
						if b.Service == name {
							keep.update(w, self, key)
						}
					}
				}
				if got, want := keep.all(), w.targets(self); !maps.Equal(got, want) {
					t.Fatalf("step %d in %s:\ngot  %v\nwant %v\nof %+v", step, self, got, want, w)
				}
			}
		}
	}
}

// change makes one random change, and returns the affected service or backend.
func (w world) change(random *rand.Rand) (Name, string) {
	id := random.IntN(len(worldClusters))
	cluster := worldClusters[id]
	name := worldNames[random.IntN(len(worldNames))]
	if random.IntN(3) == 0 {
		key := cluster + name.String()
		if random.IntN(3) == 0 {
			delete(w.services, key)
			return name, ""
		}
		s := Service{
			Cluster: cluster, ClusterID: uint8(id + 1), Name: name, Global: random.IntN(3) > 0, Affinity: AffinityNone,
		}
		s.Shared = s.Global && random.IntN(3) > 0
		s.InternalLocal, s.ExternalLocal = random.IntN(3) == 0, random.IntN(3) == 0
		for i, port := range []string{"http", "metrics", "admin"} {
			if random.IntN(2) == 0 {
				s.Ports = append(s.Ports, ServicePort{
					Name: port, Protocol: l4.TCP, Port: uint16(80 + i), TargetPort: uint16(8080 + i),
				})
			}
		}
		w.services[key] = s
		return name, ""
	}
	b := Backend{
		Cluster: cluster, ClusterID: uint8(id + 1), Service: name, Node: worldNodes[random.IntN(len(worldNodes))],
		Slice: "node1", Terminating: random.IntN(4) == 0,
	}
	b.Address = netip.AddrFrom4([4]byte{10, b.ClusterID, 1, byte(random.IntN(4))})
	if random.IntN(2) == 0 {
		b.Address = netip.AddrFrom16([16]byte{0xfd, 14: b.ClusterID, 15: byte(random.IntN(4))})
	}
	for i, port := range []string{"http", "metrics"} {
		if random.IntN(4) > 0 {
			b.Ports = append(b.Ports, BackendPort{port, l4.TCP, uint16(8080 + i)})
		}
	}
	key := fmt.Sprintf("%s %s %s", cluster, name, b.Address)
	if random.IntN(3) == 0 {
		delete(w.backends, key)
	} else {
		w.backends[key] = b
	}
	return name, key
}

// targets is the reference implementation. In each family, self's nodes use the
// local backends of a local service, and a remote cluster's if its service is
// global and shared and the local one, if any, is global. Backends on the local
// node count again if the local service keeps clients on their node.
func (w world) targets(self string) map[Target]bool {
	all := map[Target]bool{}
	for _, b := range w.backends {
		theirs, declared := w.services[b.Cluster+b.Service.String()]
		ours, both := w.services[self+b.Service.String()]
		offered := b.Cluster == self || (theirs.Global && theirs.Shared && (!both || ours.Global))
		if !declared || !offered {
			continue
		}
		for _, p := range b.Ports {
			for _, sp := range theirs.Ports {
				if sp.Name == p.Name && sp.Protocol == p.Protocol {
					key := TargetKey{
						PortKey{Service: b.Service, Port: p.Name, Protocol: p.Protocol, Family: FamilyOf(b.Address)},
						b.Address, p.Port,
					}
					target := Target{
						TargetKey: key, Cluster: b.Cluster, ClusterID: b.ClusterID, Node: b.Node,
						Local: b.Cluster == self, Terminating: b.Terminating,
					}
					all[target] = true
					target.Port.NodeLocal = true
					if b.Cluster == self && b.Node == "node1" &&
						(ours.InternalLocal || ours.ExternalLocal) {
						all[target] = true
					}
				}
			}
		}
	}
	return all
}

func (k targetCache) update(w world, self, key string) {
	b, ok := w.backends[key]
	if !ok {
		delete(k, key)
		return
	}
	view := ServiceView{Self: self, Node: "node1"}
	for _, s := range w.services {
		if s.Name == b.Service {
			view.Declared = append(view.Declared, s)
		}
	}
	k[key] = Targets(view, b)
}

func (k targetCache) all() map[Target]bool {
	all := map[Target]bool{}
	for _, targets := range k {
		for _, target := range targets {
			all[target] = true
		}
	}
	return all
}
