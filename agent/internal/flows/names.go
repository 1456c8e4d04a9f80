package flows

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/observe/flow"
)

// names resolves IPs and identities to the values that records share.
type names struct {
	*directory
	self string // this node

	backends  backends
	ends      cache[endKey, *resolved]
	frontends cache[frontendKey, frontend]
	services  cache[flow.Service, *dialedService]
	// answers has the external hosts whose names a local pod has resolved.
	answers cache[[2]netip.Addr, *flow.Who]
}

type endKey struct {
	ip       netip.Addr
	identity identity.Number
}

// resolved is the owner of an IP as of a revision.
type resolved struct {
	who      *flow.Who
	identity identity.Number
	revision statedb.Revision
	// pod is the row that who comes from, or nil.
	pod *identity.Address
	// former had the IP until replaced. It is nil if the IP was not reused.
	former   *resolved
	replaced time.Time
}

var world = &flow.Who{Workload: identity.World.String()}

// end describes an address of a connection that began at some time. n is its
// identity, or Unknown.
func (ns *names) end(a netip.AddrPort, n identity.Number, began time.Time) flow.End {
	key := endKey{a.Addr(), n}
	r, cached := ns.ends.get(key)
	if !cached || r.revision != ns.revision {
		node := ns.node(key.ip)
		pod := ns.pod(node, key.ip)
		// External clients are many, and would evict the pods from the cache.
		if node == nil && pod == nil && ns.external(key) {
			return flow.End{IP: key.ip, Port: a.Port(), Identity: identity.World, Who: world}
		}
		r = ns.update(key, node, pod, r)
	}
	if r.former != nil && began.Before(r.replaced) {
		r = r.former
	}
	return flow.End{IP: key.ip, Port: a.Port(), Identity: r.identity, Who: r.who}
}

// external reports whether an IP that no node or pod has is outside the mesh.
func (ns *names) external(key endKey) bool {
	if key.identity == identity.Unknown {
		return key.ip.IsValid() && ns.formerPod(key.ip).Address == nil && ns.aliases.match(key.ip) == ""
	}
	return key.ip.IsValid() && key.identity == identity.World
}

// update resolves a key again. current is the pod that has the IP now, and old
// the key's outdated entry. Either may be nil.
func (ns *names) update(key endKey, node, current *identity.Address, old *resolved) *resolved {
	former := ns.formerPod(key.ip)
	if old != nil && old.pod != nil && old.who.Labels != nil && old.pod == cmp.Or(current, former.Address) &&
		old.who.Locality == ns.locality(old.who) {
		old.revision = ns.revision // It also keeps a deleted identity's labels.
		return old
	}
	if former.Address != nil && !key.identity.Reserved() && former.Identity != key.identity {
		former.Address = nil
	}
	var r *resolved
	switch {
	case former.Address != nil && (current == nil || (!key.identity.Reserved() && current.Identity != key.identity)):
		r = ns.resolvePod(former.Address, key)
	case current != nil:
		r = ns.resolvePod(current, key)
		if former.Address != nil {
			r.former, r.replaced = ns.resolvePod(former.Address, key), former.at
		}
	default:
		r = ns.resolveOther(node, key)
	}
	r.revision = ns.revision
	ns.ends.put(key, r)
	return r
}

// resolvePod prefers the packet's identity to the row's, because a pod's labels
// may have changed since.
func (ns *names) resolvePod(pod *identity.Address, key endKey) *resolved {
	n := key.identity
	if n.Reserved() {
		n = pod.Identity
	}
	who := ns.describePod(pod, n)
	if namespace := who.Labels[identity.NamespaceLabel]; namespace != "" && namespace != who.Namespace {
		return ns.resolveOther(ns.node(key.ip), key) // The row is of the IP's previous pod.
	}
	who.Real, who.Locality = ns.tables.RealAddress(ns.read, who.Cluster, key.ip), ns.locality(who)
	return &resolved{who: who, identity: n, pod: pod}
}

func (ns *names) resolveOther(node *identity.Address, key endKey) *resolved {
	r := &resolved{identity: key.identity}
	switch n := key.identity; {
	case !n.Reserved():
		r.who = ns.describeIdentity(node, key.ip, n)
	case node != nil:
		r.who, r.identity = ns.describeNode(node, key.ip, n)
	case n == identity.Host || n == identity.Ingress:
		r.who = &flow.Who{Cluster: ns.cluster, Node: ns.self, Workload: n.String()}
	default:
		r.who = &flow.Who{Cluster: ns.aliases.match(key.ip), Workload: n.String()}
	}
	r.who.Real, r.who.Locality = ns.tables.RealAddress(ns.read, r.who.Cluster, key.ip), ns.locality(r.who)
	return r
}

// locality returns where an end's node is, or was before it was deleted.
func (ns *names) locality(who *flow.Who) identity.Locality {
	if n := get(ns.directory, ns.tables.Nodes, identity.Node{Cluster: who.Cluster, Name: who.Node}); n != nil {
		return n.Locality
	}
	return who.Locality
}

func (ns *names) describePod(pod *identity.Address, n identity.Number) *flow.Who {
	who := &flow.Who{Cluster: pod.Cluster, Node: pod.Node, Labels: ns.labels(n)}
	who.Namespace, who.Pod, _ = strings.Cut(pod.Endpoint, "/")
	if kind, name, owned := strings.Cut(pod.Workload, "/"); owned {
		who.Workload = name
		who.WorkloadKind = kind
	} else {
		who.Workload, who.WorkloadKind = guessWorkload(who.Pod, who.Labels)
	}
	return who
}

// describeIdentity describes a pod whose IP is not published: a new pod, or the
// client on whose behalf its node's proxy has connected.
func (ns *names) describeIdentity(node *identity.Address, ip netip.Addr, n identity.Number) *flow.Who {
	who := &flow.Who{}
	if node != nil {
		if pod, only := ns.podsOn(node, n); pod != nil {
			who = ns.describePod(pod, n)
			if !only || !isNodeIP(node, ip) {
				who.Pod = ""
			}
			return who
		}
		who.Cluster = node.Cluster
		who.Node = node.Node
	}
	if id := get(ns.directory, ns.tables.Identities, identity.Identity{Number: n}); id != nil {
		who.Cluster = id.Cluster
		who.Namespace = id.Labels[identity.NamespaceLabel]
		who.Labels = id.Labels
	}
	name, _ := guessWorkload("", who.Labels)
	who.Workload = cmp.Or(name, identity.Unknown.String())
	return who
}

// localSender describes a pod on this node whose packet has no source IP, or a
// forged one.
func (ns *names) localSender(n identity.Number) *flow.Who {
	self := &identity.Address{Cluster: ns.cluster, Node: ns.self, Prefix: netip.PrefixFrom(netip.IPv4Unspecified(), 32)}
	return ns.describeIdentity(self, self.Prefix.Addr(), n)
}

// isNodeIP reports whether ip is the node's own, on the underlay or the pod network.
func isNodeIP(node *identity.Address, ip netip.Addr) bool {
	return node.Prefix.IsSingleIP() || ip == (&identity.Node{PodCIDRs: []netip.Prefix{node.Prefix}}).PodSide()
}

// describeNode describes a node's own IP, or an IP without a pod in its pod CIDR.
func (ns *names) describeNode(node *identity.Address, ip netip.Addr, n identity.Number) (*flow.Who, identity.Number) {
	own := isNodeIP(node, ip) || n == identity.Host || n == identity.RemoteNode
	switch {
	case n == identity.Ingress:
	case n == identity.World && own:
		// The node forwards an external client's connection with source NAT.
		return &flow.Who{Cluster: node.Cluster, Node: node.Node, Workload: n.String()}, n
	case !own:
		n = identity.Unknown
	case node.Cluster == ns.cluster && node.Node == ns.self:
		n = identity.Host
	default:
		n = identity.RemoteNode
	}
	return &flow.Who{Cluster: node.Cluster, Node: node.Node, Workload: n.String()}, n
}

// maxNames bounds the DNS names of one IP.
const maxNames = 4

// learn remembers that a pod has resolved a name to some IPs.
func (ns *names) learn(pod netip.Addr, name string, ips []netip.Addr) {
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	for _, ip := range ips {
		var known []string
		if who, ok := ns.answers.get([2]netip.Addr{pod, ip}); ok {
			known = who.Names
		}
		if !slices.Contains(known, name) {
			all := append([]string{name}, known[:min(len(known), maxNames-1)]...)
			ns.answers.put([2]netip.Addr{pod, ip}, &flow.Who{Workload: world.Workload, Names: all})
		}
	}
}

// addNames gives an external destination the names that the source has resolved.
func (ns *names) addNames(r *flow.Record) {
	if r.Destination.Who == world {
		if who, ok := ns.answers.get([2]netip.Addr{r.Source.IP, r.Destination.IP}); ok {
			r.Destination.Who = who
		}
	}
}
