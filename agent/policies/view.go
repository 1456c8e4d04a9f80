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

// view is the tables at one moment, in the words of package policy.
type view struct {
	*table.Tables
	read          statedb.ReadTxn
	cluster, node string
	kubernetes    bool
}

func (cfg *Config) view() view {
	return view{cfg.Tables, cfg.Tables.DB.ReadTxn(), cfg.Node.Cluster, cfg.Node.Name, cfg.Kubernetes != nil}
}

func (v view) document(ref policy.Ref) (policy.Document, bool) {
	return get(v, v.Documents, policy.Document{Ref: ref})
}

// get returns the row that has the key of another.
func get[T any](v view, rows table.Table[T], like T) (object T, ok bool) {
	row, _, ok := rows.Get(v.read, rows.ByKey(rows.Key(like)))
	if ok {
		object = row.Object
	}
	return object, ok
}

// below goes over the rows whose keys begin so.
func below[T any](v view, rows table.Table[T], prefix string) iter.Seq[*T] {
	return func(yield func(*T) bool) {
		for row := range rows.Prefix(v.read, rows.ByKey(prefix)) {
			if !yield(&row.Object) {
				return
			}
		}
	}
}

// own goes over the cluster's documents of a kind.
func (v view) own(kind string) iter.Seq[*policy.Document] {
	return below(v, v.Documents, v.cluster+"/"+kind+"/")
}

// accepts tells whether the policies of a cluster count here.
func (v view) accepts(cluster string) bool {
	_, ok := v.document(policy.Ref{Cluster: v.cluster, Kind: policy.KindConsent, Name: cluster})
	return ok || cluster == v.cluster
}

func namespaceOf(cluster string, labels identity.Labels) policy.Ref {
	return policy.Ref{Cluster: cluster, Kind: policy.KindNamespace, Name: labels[identity.NamespaceLabel]}
}

func (v view) pod(cluster string, labels identity.Labels) policy.End {
	namespace, _ := v.document(namespaceOf(cluster, labels))
	return policy.End{Kind: policy.Pod, Cluster: cluster, Labels: labels, Namespace: namespace.Labels}
}

// reserved are the identities that are no known pod's.
var reserved = map[identity.Number]policy.Kind{
	identity.Unknown: policy.Stranger, identity.Host: policy.Host, identity.World: policy.World, identity.RemoteNode: policy.RemoteNode,
	identity.Ingress: policy.Gateway,
}

func (v view) end(n identity.Number, a netip.Addr) policy.End {
	if n == identity.Host {
		return policy.Node(v.cluster, v.node, a)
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

// find returns what a reference stands for.
func (v view) find(r *policy.Reference) (found []policy.Document) {
	for d := range v.candidates(r) {
		if !r.Selects(d) {
			continue
		}
		one := policy.Document{Ref: d.Ref, Selector: d.Selector, Addresses: d.Addresses, Incomplete: d.Incomplete}
		if d.Kind == policy.KindService && len(d.Selector) == 0 {
			for _, b := range v.BackendsFrom(v.read, v.cluster, lb.Name{Namespace: d.Namespace, Name: d.Name}) {
				one.Addresses = append(one.Addresses, whole(b.Address))
			}
		}
		found = append(found, one)
	}
	return found
}

func whole(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// candidates are Kubernetes' objects, or else what the mesh knows of their like.
func (v view) candidates(r *policy.Reference) iter.Seq[*policy.Document] {
	var all []*policy.Document
	switch {
	case r == manifest.APIServer:
		all = append(all, &policy.Document{Ref: policy.Ref{Kind: r.Kind, Namespace: "default", Name: "kubernetes"}})
	case v.kubernetes || r.Kind == policy.KindCIDRGroup:
		return v.own(r.Kind)
	case r.Kind == policy.KindService:
		for s := range below(v, v.Services, v.cluster+"/") {
			all = append(all, &policy.Document{Ref: policy.Ref{Kind: r.Kind, Namespace: s.Name.Namespace, Name: s.Name.Name}, Selector: s.Selector})
		}
	default:
		for n := range below(v, v.Nodes, v.cluster+"/") {
			d := &policy.Document{Ref: policy.Ref{Kind: r.Kind, Name: n.Name}, Labels: map[string]string{"kubernetes.io/hostname": n.Name}}
			if d.Addresses = []netip.Prefix{whole(n.Address)}; n.OtherAddress.IsValid() {
				d.Addresses = append(d.Addresses, whole(n.OtherAddress))
			}
			all = append(all, d)
		}
	}
	return slices.Values(all)
}
