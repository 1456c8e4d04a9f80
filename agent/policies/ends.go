package policies

import (
	"net/netip"
	"slices"
	"strings"

	"causeway/agent/api"
	"causeway/identity"
	"causeway/policy"
)

// place is an end that people have named.
type place struct {
	policy.End
	// name is the same in all clusters, which an address need not be.
	name     string
	node     identity.NodeName
	identity identity.Number
}

func (v view) placeOf(a *identity.Address) place {
	p := place{End: v.end(a.Identity, a.Prefix.Addr()), node: identity.NodeName{Cluster: a.Cluster, Node: a.Node}, identity: a.Identity}
	if p.name = a.Cluster + "/" + a.Endpoint; a.Endpoint == "" {
		p.name, p.Kind = "node/"+p.node.String(), policy.RemoteNode
	}
	return p
}

// at returns who has an address.
func (v view) at(a netip.Addr) place {
	clusters := []string{v.cluster}
	for peer := range below(v, v.Peers, "") {
		clusters = append(clusters, peer.Name)
	}
	for _, cluster := range clusters {
		if row, ok := get(v, v.Addresses, identity.Address{Cluster: cluster, Prefix: whole(a)}); ok {
			return v.placeOf(&row)
		}
	}
	return place{End: policy.End{Kind: policy.World, Address: a}, name: a.String()}
}

// locate finds an end by what people call it, at its address of a family if it has one.
func (v view) locate(text string, ipv6 bool) (place, error) {
	if a, err := netip.ParseAddr(text); err == nil {
		p := v.at(a.Unmap())
		if node, ok := v.nodeAddresses()[p.Address]; ok && p.Kind == policy.World {
			p.Kind, p.node = policy.RemoteNode, identity.NodeName{Cluster: v.cluster, Node: node}
		}
		return p, nil
	}
	if a, ok := podAddressIn(text); ok {
		return v.at(a), nil
	}
	if cluster, ok := strings.CutPrefix(text, gatewayName+"/"); ok || text == gatewayName {
		if !ok {
			cluster = v.cluster
		}
		return v.gateway(cluster, ipv6), nil
	}
	name := strings.TrimPrefix(text, "pod/")
	first, rest, _ := strings.Cut(name, "/")
	meant := []string{name, v.cluster + "/" + name, v.cluster + "/default/" + name, first + "/default/" + rest, first + "/" + v.cluster + "/" + rest}
	var best *identity.Address
	rank := 2 * len(meant)
	for a := range below(v, v.Addresses, "") {
		called := a.Cluster + "/" + a.Endpoint
		if a.Endpoint == "" {
			called = "node/" + a.Cluster + "/" + a.Node
		}
		r := 2 * slices.Index(meant, called)
		if a.Prefix.Addr().Is6() != ipv6 {
			r++
		}
		if r >= 0 && r < rank && a.Prefix.IsSingleIP() {
			best, rank = a, r
		}
	}
	switch _, err := policy.ParsePattern(text); {
	case best != nil:
		return v.placeOf(best), nil
	case text == string(policy.Gateway):
		return v.gateway(v.cluster, ipv6), nil
	case err == nil && strings.Contains(text, "."):
		return place{End: policy.Named(text, ipv6), name: text}, nil
	}
	return place{}, api.Missing("cluster %s does not know %.300q: want [CLUSTER/]NAMESPACE/POD, node/[CLUSTER/]NAME, service/NAMESPACE/NAME, ingress, an IP address or a DNS name", v.cluster, text)
}

// authenticated tells whether two are pods with nothing but WireGuard between them.
func (v view) authenticated(a, b *place) bool {
	wants := func(p *place) bool {
		n, _ := get(v, v.Nodes, identity.Node{Cluster: p.node.Cluster, Name: p.node.Node})
		return n.Encryption == identity.EncryptAll || len(n.TunnelKeys) > 0 && n.Encryption != identity.EncryptOff && a.node.Cluster != b.node.Cluster
	}
	return a.Kind == policy.Pod && b.Kind == policy.Pod && (a.node == b.node || wants(a) || wants(b))
}
