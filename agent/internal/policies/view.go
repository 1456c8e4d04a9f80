package policies

import (
	"iter"
	"net/netip"
	"slices"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
	"causeway/policy"
	"causeway/policy/manifest"
)

// view is a snapshot of the tables, with lookups that return package policy's
// types.
type view struct {
	*table.Tables
	read          statedb.ReadTxn
	cluster, node string
	kubernetes    bool
	// omissions says what each peer's identities may lack.
	omissions map[string]policy.Omissions
}

func (cfg *Config) view() view {
	v := view{
		Tables: cfg.Tables, read: cfg.Tables.DB.ReadTxn(), cluster: cfg.Node.Cluster, node: cfg.Node.Name,
		kubernetes: cfg.Kubernetes != nil,
	}
	if cfg.omissions != nil {
		v.omissions = *cfg.omissions.Load()
	}
	return v
}

func (v view) document(ref policy.Ref) (policy.Document, bool) {
	return get(v, v.Documents, policy.Document{Ref: ref})
}

// get returns the object that has the same key as like.
func get[T any](v view, rows table.Table[T], like T) (object T, ok bool) {
	row, _, ok := rows.Get(v.read, rows.ByKey(rows.Key(like)))
	if ok {
		object = row.Object
	}
	return object, ok
}

// withPrefix iterates over the objects whose keys have a prefix.
func withPrefix[T any](v view, rows table.Table[T], prefix string) iter.Seq[*T] {
	return func(yield func(*T) bool) {
		for row := range rows.Prefix(v.read, rows.ByKey(prefix)) {
			if !yield(&row.Object) {
				return
			}
		}
	}
}

// localDocuments iterates over this cluster's documents of a kind.
func (v view) localDocuments(kind string) iter.Seq[*policy.Document] {
	return withPrefix(v, v.Documents, v.cluster+"/"+kind+"/")
}

// accepts reports whether a cluster's policies apply in this cluster.
func (v view) accepts(cluster string) bool {
	_, ok := v.document(policy.Ref{Cluster: v.cluster, Kind: policy.KindConsent, Name: cluster})
	return ok || cluster == v.cluster
}

func namespaceOf(cluster string, labels identity.Labels) policy.Ref {
	return policy.Ref{Cluster: cluster, Kind: policy.KindNamespace, Name: labels[identity.NamespaceLabel]}
}

func (v view) pod(cluster string, labels identity.Labels) policy.End {
	pod := policy.End{Kind: policy.Pod, Cluster: cluster, Labels: labels, Omits: v.omissions[cluster]}
	if namespace, known := v.document(namespaceOf(cluster, labels)); known {
		pod.Namespace = namespace.Labels
		pod.Omits &^= policy.OmitsNamespace
	}
	return pod
}

// reserved maps the reserved identities to their kinds.
var reserved = map[identity.Number]policy.Kind{
	identity.Unknown: policy.Stranger, identity.Host: policy.Host, identity.World: policy.World,
	identity.RemoteNode: policy.RemoteNode,
	identity.Ingress:    policy.Gateway,
}

func (v view) end(n identity.Number, a netip.Addr) policy.End {
	if n == identity.Host {
		node := policy.Node(v.cluster, v.node, a)
		node.NodeAddresses = v.addressesOfNode(v.node)
		return node
	}
	e := policy.End{Kind: policy.Stranger}
	if kind, ok := reserved[n]; ok {
		e.Kind = kind
	} else if id, ok := get(v, v.Identities, identity.Identity{Number: n}); ok {
		e = v.pod(id.Cluster, id.Labels)
	}
	e.Address = a
	return e
}

// find returns the objects that a reference selects.
func (v view) find(r *policy.Reference) (found []policy.Document) {
	if r.OfPeers {
		return v.peerNodes(r.Select)
	}
	for d := range v.candidates(r) {
		if !r.Selects(d) {
			continue
		}
		one := policy.Document{Ref: d.Ref, Selector: d.Selector, Addresses: d.Addresses, Incomplete: d.Incomplete}
		if d.Kind == policy.KindService && len(d.Selector) == 0 {
			for _, b := range v.BackendsFrom(v.read, v.cluster, lb.Name{Namespace: d.Namespace, Name: d.Name}) {
				one.Addresses = append(one.Addresses, hostPrefix(b.Address))
			}
		}
		found = append(found, one)
	}
	return found
}

func hostPrefix(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// candidates returns the objects that a reference may select. Without
// Kubernetes, they are synthesized from the mesh's Services and nodes.
func (v view) candidates(r *policy.Reference) iter.Seq[*policy.Document] {
	var all []*policy.Document
	switch {
	case r == manifest.APIServer:
		all = append(all, &policy.Document{Kind: r.Kind, Namespace: "default", Name: "kubernetes"})
	case v.kubernetes || r.Kind == policy.KindCIDRGroup:
		return v.localDocuments(r.Kind)
	case r.Kind == policy.KindService:
		for s := range withPrefix(v, v.Services, v.cluster+"/") {
			all = append(all, &policy.Document{
				Kind: r.Kind, Namespace: s.Name.Namespace, Name: s.Name.Name, Selector: s.Selector,
			})
		}
	default:
		for n := range withPrefix(v, v.Nodes, v.cluster+"/") {
			d := &policy.Document{
				Kind: r.Kind, Name: n.Name,
				Labels: map[string]string{"kubernetes.io/hostname": n.Name},
			}
			d.Addresses = []netip.Prefix{hostPrefix(n.Address)}
			if n.OtherAddress.IsValid() {
				d.Addresses = append(d.Addresses, hostPrefix(n.OtherAddress))
			}
			all = append(all, d)
		}
	}
	return slices.Values(all)
}
