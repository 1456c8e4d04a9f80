package peering

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/tokens"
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
func SurveyIssuer(ctx context.Context, t tokens.Token, cluster string, proxy *transit.Proxy) (Issuer, error) {
	cfg := &Config{
		Self: identity.NodeName{Cluster: cluster}, Now: time.Now, TransitProxy: func() *transit.Proxy { return proxy },
	}
	local := &localCluster{Config: cfg}
	n := peernet.New(&cfg.Env, etcd.NewDialer().DialContext, func(context.Context) (*transit.Proxy, error) {
		return proxy, nil
	})
	own, err := placeholderSide(t.Mesh, cluster)
	if err != nil {
		return Issuer{}, err
	}
	c := &connect{
		local: local, own: own, network: n, token: t, report: func(Event) {},
	}
	if err := c.dial(ctx, own, peercheck.Discard); err != nil {
		return Issuer{}, err
	}
	defer c.link.Close()
	if _, err := c.describeIssuer(ctx); err != nil {
		return Issuer{}, err
	}
	found := Issuer{
		Cluster: c.issuer.Info, Endpoint: c.endpoint,
		Nodes: slices.Concat(c.issuer.Exposure.Nodes, hostport.IPs(c.issuer.Endpoints)),
	}
	for _, k := range c.issuer.Peers {
		if !k.Replaceable {
			found.Peers = append(found.Peers, k.Info)
		}
		if k.Introduced && !c.isolated && k.Info.Name != cluster {
			found.Introduced = append(found.Introduced, k.Info.Name)
		}
	}
	return found, nil
}

// placeholderSide is a valid description, which Look requires. Nothing is sent to
// its addresses.
func placeholderSide(mesh, cluster string) (preflight.Side, error) {
	ca, err := pki.NewAuthority(cluster, time.Now())
	if err != nil {
		return preflight.Side{}, err
	}
	const nowhere = "survey.invalid:1"
	return preflight.Side{
		Protocol: preflight.Protocol, Mesh: mesh, Authority: ca.Fingerprint(), AuthorityPEM: ca.CertPEM(),
		Store: []string{"https://" + nowhere}, Endpoints: []string{nowhere},
		Info: identity.ClusterInfo{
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
