package peering

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/version"
	"causeway/kvstore/etcd"
	"causeway/tunnel/transit"
)

// Issuer describes the cluster that issued a token.
type Issuer struct {
	Cluster identity.ClusterInfo
	// Peers are those of its current peers that the token's bearer may know of.
	Peers []identity.ClusterInfo
	// Introduced names those of Peers with which a connect would go on.
	Introduced []string
	Nodes      []netip.Addr
	// Endpoint is the token's address that responded.
	Endpoint string
}

// SurveyIssuer queries a token's issuer for a cluster that does not exist yet,
// so that it can be configured to fit. The token stays unused. proxy may be nil.
func SurveyIssuer(ctx context.Context, t Token, cluster string, proxy *transit.Proxy) (Issuer, error) {
	cfg := &Config{
		Self: identity.NodeName{Cluster: cluster}, Now: time.Now, TransitProxy: func() *transit.Proxy { return proxy },
	}
	local := &localCluster{Config: cfg}
	n := newNetwork(&cfg.Env, etcd.NewDialer().DialContext, func(context.Context) (*transit.Proxy, error) {
		return proxy, nil
	})
	own, err := placeholderSide(t.Mesh, cluster)
	if err != nil {
		return Issuer{}, err
	}
	c := &connect{
		local: local, own: own, network: n, token: t, report: func(Event) {},
	}
	if err := c.dial(ctx, own, discardCheck); err != nil {
		return Issuer{}, err
	}
	defer c.link.Close()
	if _, err := c.describeIssuer(ctx); err != nil {
		return Issuer{}, err
	}
	found := Issuer{
		Cluster: c.issuer.info, Endpoint: c.endpoint,
		Nodes: slices.Concat(c.issuer.exposure.Nodes, addressesOf(c.issuer.endpoints)),
	}
	for _, k := range c.issuer.peers {
		if !k.replaceable {
			found.Peers = append(found.Peers, k.info)
		}
		if k.introduced && !c.isolated && k.info.Name != cluster {
			found.Introduced = append(found.Introduced, k.info.Name)
		}
	}
	return found, nil
}

// placeholderSide is a valid description, which Look requires. Nothing is sent to
// its addresses.
func placeholderSide(mesh, cluster string) (side, error) {
	ca, err := pki.NewAuthority(cluster, time.Now())
	if err != nil {
		return side{}, err
	}
	const nowhere = "survey.invalid:1"
	return side{
		protocol: Protocol, mesh: mesh, authority: ca.Fingerprint(), pem: ca.CertPEM(),
		store: []string{"https://" + nowhere}, endpoints: []string{nowhere},
		info: identity.ClusterInfo{
			Name: cluster, ID: 1, Version: version.Current(), Encryption: identity.EncryptAll,
			PodCIDRs:     []netip.Prefix{netip.MustParsePrefix("192.0.2.0/25")},
			ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("192.0.2.128/25")},
		},
	}, nil
}

// NodeKeyAt returns the gossip key of the agent whose peering port is at an endpoint. The key is
// nil if what listens there proves none.
func NodeKeyAt(ctx context.Context, cluster, endpoint string) (key []byte, listens bool) {
	return nodelink.NodeKeyAt(ctx, cluster, endpoint)
}
