package testbed

import (
	"context"
	"crypto/sha256"
	"encoding/base32"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/version"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/testbed/internal/plan"
)

const (
	// podsPerNode is the kubelet's default limit. Each node gets a /25.
	podsPerNode = 110
	// A peer's pods are in a /12 and its Services in a /18, which bounds these.
	maxDirectPeers, maxPeerEndpoints, maxPeerServices = 8, 800_000, 16_000
	maxPeerNodes                                      = 8_000
)

// directPeer generates the entries that a Kubernetes cluster's agents would write
// to etcd: nodes, an identity and slices for each Service, and for each endpoint
// an address and its node's reference to the identity. Names are as long, and as
// unlike each other, as real ones.
type directPeer struct {
	cluster *ClusterState
	// sizes has the number of endpoints of each Service, and first is the number
	// in the mesh of the first one.
	sizes                     []int
	first                     int
	endpoints, nodes, entries int
	store                     kvstore.Store

	mu sync.Mutex
	// unready has the endpoints that setReady has removed.
	unready  map[int]bool
	sequence uint64
}

// planPeers gives each peer an equal share of the Services. The first has the
// largest, and the other Services are of equal size.
func planPeers(o ScaleOptions, clusters []ClusterState) (peers []*directPeer) {
	before := func(service int) int { return (o.Endpoints - o.Largest) * service / max(o.Services-1, 1) }
	for i := range clusters {
		p := &directPeer{cluster: &clusters[i], first: o.Services * i / len(clusters), unready: map[int]bool{}, sequence: 1}
		for service := p.first; service < o.Services*(i+1)/len(clusters); service++ {
			size := o.Largest
			if service > 0 {
				size = before(service) - before(service-1)
			}
			p.sizes = append(p.sizes, size)
			p.endpoints += size
		}
		p.nodes = max((p.endpoints+podsPerNode-1)/podsPerNode, (o.Nodes+i)/len(clusters))
		peers = append(peers, p)
	}
	return peers
}

func offset(base netip.Addr, n int) netip.Addr {
	b := base.As4()
	n += int(b[1])<<16 | int(b[2])<<8 | int(b[3])
	return netip.AddrFrom4([4]byte{b[0], byte(n >> 16), byte(n >> 8), byte(n)})
}

// podCIDR is a part of 10.128.0.0/9. The first peer has the ID 2.
func (p *directPeer) podCIDR() netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 128 + byte(p.cluster.ID-2)<<4, 0, 0}), 12)
}

func (p *directPeer) clusterIP(service int) netip.Addr {
	return offset(plan.ClusterServiceCIDRs(p.cluster.ID)[0].Addr(), 16+service)
}

var nameEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567")

// syntheticName returns n letters and digits that depend on seed.
func syntheticName(n int, seed ...any) string {
	sum := sha256.Sum256(fmt.Appendln(nil, seed...))
	return nameEncoding.EncodeToString(sum[:10])[:n]
}

func (p *directPeer) serviceName(service int) lb.Name {
	n := p.first + service
	return lb.Name{Namespace: "team-" + syntheticName(6, n/50), Name: "app-" + syntheticName(12, "service", n)}
}

func (p *directPeer) node(n int) identity.Node {
	// No route leads to these addresses, so probes do not leave the agent's node.
	address := offset(netip.AddrFrom4([4]byte{172, 14 + byte(p.cluster.ID), 0, 0}), n+1)
	b := address.As4()
	return identity.Node{
		Cluster: p.cluster.Name, ClusterID: p.cluster.ID, Name: fmt.Sprintf("ip-%d-%d-%d-%d", b[0], b[1], b[2], b[3]), Address: address,
		PodCIDRs: []netip.Prefix{netip.PrefixFrom(offset(p.podCIDR().Addr(), n<<7), 25)}, Instance: syntheticName(12, address), Version: syntheticVersion(n, 1),
		Release: version.Current(),
	}
}

func syntheticVersion(writer int, sequence uint64) identity.Version {
	return identity.Version{Incarnation: 1_790_000_000_000_000_000 + uint64(writer)*987_654_321_987, Sequence: sequence}
}

// pod returns an endpoint by its number in the cluster. A Service's pods are
// spread over the nodes.
func (p *directPeer) pod(name lb.Name, n int) lb.SliceBackend {
	node := p.node(n % p.nodes)
	return lb.SliceBackend{
		Address: offset(node.PodCIDRs[0].Addr(), 4+n/p.nodes), Node: node.Name, Endpoint: name.String() + "-" + syntheticName(10, name) + "-" + syntheticName(5, n),
	}
}

// slice returns a Service's nth slice. from is the Service's first endpoint.
func (p *directPeer) slice(service, n, from int) lb.Slice {
	name := p.serviceName(service)
	version := syntheticVersion(0, p.sequence)
	s := lb.Slice{
		Cluster: p.cluster.Name, ClusterID: uint8(p.cluster.ID), Service: name, Slice: lb.ClusterSliceName(name.Name + "-" + syntheticName(8, name, n)),
		Incarnation: version.Incarnation, Sequence: version.Sequence, Ports: []lb.BackendPort{{Name: "http", Protocol: l4.TCP, Port: 8080}},
	}
	for i := n * sliceEndpoints; i < min((n+1)*sliceEndpoints, p.sizes[service]); i++ {
		if !p.unready[from+i] {
			s.Backends = append(s.Backends, p.pod(name, from+i))
		}
	}
	slices.SortFunc(s.Backends, func(a, b lb.SliceBackend) int { return a.Address.Compare(b.Address) })
	return s
}

// each calls put for every entry.
func (p *directPeer) each(put func(key string, value []byte)) {
	cluster := p.cluster.Name
	from := 0
	for n := range p.nodes {
		node := p.node(n)
		put(identity.NodeKey(cluster, node.Name), identity.EncodeNode(node))
	}
	for service, size := range p.sizes {
		name := p.serviceName(service)
		id := identity.Identity{
			Cluster: cluster, Number: identity.Number(int(p.cluster.ID)<<16 + 256 + service),
			Labels: identity.Labels{"app": name.Name, "io.kubernetes.pod.namespace": name.Namespace, "io.cilium.k8s.policy.serviceaccount": "default"},
		}
		put(identity.IdentityKey(cluster, id.Number), identity.EncodeIdentity(id))
		put(identity.LabelsKey(cluster, id.Labels), identity.EncodeIdentity(id))
		put(lb.ServiceKey(cluster, name), lb.EncodeService(lb.Service{
			Cluster: cluster, ClusterID: uint8(p.cluster.ID), Name: name, Global: true, Shared: true, Affinity: lb.AffinityNone, ClusterIPs: []netip.Addr{p.clusterIP(service)},
			Ports: []lb.ServicePort{{Name: "http", Protocol: l4.TCP, Port: 80, TargetPort: 8080}}, Annotations: map[string]string{"service.cilium.io/global": "true"},
		}))
		for i := range size {
			pod := p.pod(name, from+i)
			put(identity.AddressKey(cluster, pod.Address), identity.EncodeAddress(identity.Address{
				Cluster: cluster, Prefix: netip.PrefixFrom(pod.Address, 32), Identity: id.Number, Node: pod.Node, Endpoint: pod.Endpoint,
				Workload: "Deployment/" + name.Name, Version: syntheticVersion((from+i)%p.nodes, uint64(2+(from+i)/p.nodes)),
			}))
			if i < p.nodes {
				put(identity.RefKey(cluster, id.Number, pod.Node), fmt.Appendf(nil, `{"node":%q}`, pod.Node))
			}
		}
		for n := 0; n*sliceEndpoints < size; n++ {
			s := p.slice(service, n, from)
			put(s.Key(), lb.EncodeSlice(s))
		}
		from += size
	}
}

// setReady removes an endpoint of the peer's first Service, or adds it again.
func (p *directPeer) setReady(ctx context.Context, endpoint int, ready bool) error {
	p.mu.Lock()
	p.unready[endpoint] = !ready
	p.sequence++
	s := p.slice(0, endpoint/sliceEndpoints, 0)
	p.mu.Unlock()
	return p.store.Put(ctx, s.Key(), lb.EncodeSlice(s))
}
