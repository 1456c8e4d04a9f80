package policies

import (
	"net/netip"
	"slices"
	"strings"

	"causeway/identity"
	"causeway/observe/api"
	"causeway/policy"
)

// namedEnd is one end of a connection, with its name and location.
type namedEnd struct {
	policy.End
	// name is the same in all clusters, unlike an address, which may be aliased.
	name     string
	node     identity.NodeName
	identity identity.Number
}

func (v view) endOf(a *identity.Address) namedEnd {
	p := namedEnd{
		End: v.end(a.Identity, a.Prefix.Addr()), node: identity.NodeName{Cluster: a.Cluster, Node: a.Node},
		identity: a.Identity,
	}
	p.name = a.Cluster + "/" + a.Endpoint
	if a.Endpoint == "" {
		p.name = "node/" + p.node.String()
		p.Kind = policy.RemoteNode
	}
	return p
}

// clusters returns this cluster, and then its peers.
func (v view) clusters() []string {
	all := []string{v.cluster}
	for peer := range withPrefix(v, v.Peers, "") {
		all = append(all, peer.Name)
	}
	return all
}

// endAt returns the end that has an address.
func (v view) endAt(a netip.Addr) namedEnd {
	for _, cluster := range v.clusters() {
		if row, ok := get(v, v.Addresses, identity.Address{Cluster: cluster, Prefix: hostPrefix(a)}); ok {
			return v.endOf(&row)
		}
	}
	return namedEnd{Kind: policy.World, Address: a, name: a.String()}
}

// locate resolves a user-supplied name to an end, preferring an address of the
// given family.
func (v view) locate(text string, ipv6 bool) (namedEnd, error) {
	if a, err := netip.ParseAddr(text); err == nil {
		p := v.endAt(a.Unmap())
		if node, ok := v.nodeAddresses()[p.Address]; ok && p.Kind == policy.World {
			p.Kind = policy.RemoteNode
			p.node = identity.NodeName{Cluster: v.cluster, Node: node}
		}
		return p, nil
	}
	if a, ok := podAddressIn(text); ok {
		return v.endAt(a), nil
	}
	if cluster, ok := strings.CutPrefix(text, gatewayName+"/"); ok || text == gatewayName {
		if !ok {
			cluster = v.cluster
		}
		return v.gateway(cluster, ipv6), nil
	}
	name := strings.TrimPrefix(text, "pod/")
	first, rest, _ := strings.Cut(name, "/")
	candidates := []string{
		name, v.cluster + "/" + name, v.cluster + "/default/" + name, first + "/default/" + rest,
		first + "/" + v.cluster + "/" + rest,
	}
	var best *identity.Address
	rank := 2 * len(candidates)
	for a := range withPrefix(v, v.Addresses, "") {
		rowName := a.Cluster + "/" + a.Endpoint
		if a.Endpoint == "" {
			rowName = "node/" + a.Cluster + "/" + a.Node
		}
		r := 2 * slices.Index(candidates, rowName)
		if a.Prefix.Addr().Is6() != ipv6 {
			r++
		}
		if r >= 0 && r < rank && a.Prefix.IsSingleIP() {
			best = a
			rank = r
		}
	}
	switch _, err := policy.ParsePattern(text); {
	case best != nil:
		return v.endOf(best), nil
	case text == string(policy.Gateway):
		return v.gateway(v.cluster, ipv6), nil
	case err == nil && strings.Contains(text, "."):
		return namedEnd{End: policy.Named(text, ipv6), name: text}, nil
	}

	for s := range withPrefix(v, v.Services, "") {
		if s.Name.Name == name || s.Name.String() == name {
			return namedEnd{}, api.Missing("cluster %s has no pod %.300q: did you mean service/%s?", v.cluster, text, s.Name)
		}
	}
	return namedEnd{}, api.Missing("cluster %s does not know %.300q: want [CLUSTER/]NAMESPACE/POD, "+
		"node/[CLUSTER/]NAME, service/NAMESPACE/NAME, ingress, an IP address or a DNS name",
		v.cluster, text)
}

// authenticated reports whether both ends are pods, on one node or connected
// through WireGuard.
func (v view) authenticated(a, b *namedEnd) bool {
	encrypts := func(p *namedEnd) bool {
		n, _ := get(v, v.Nodes, identity.Node{Cluster: p.node.Cluster, Name: p.node.Node})
		return n.Encryption == identity.EncryptAll ||
			(len(n.TunnelKeys) > 0 && n.Encryption != identity.EncryptOff && a.node.Cluster != b.node.Cluster)
	}
	return a.Kind == policy.Pod && b.Kind == policy.Pod && (a.node == b.node || encrypts(a) || encrypts(b))
}
