package peering

import (
	"context"
	"crypto/tls"
	"net/netip"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/records"
	"causeway/identity/pki"
)

// ProveAddress returns nil if the network leads from this node to one of a peer's agents at an
// endpoint. The agent must sign a TLS handshake, which neither an outside server nor a sender of
// spoofed packets can complete. That needs no client certificate, no CA holder and no etcd.
func (s *Service) ProveAddress(ctx context.Context, peer records.Peer, endpoint netip.AddrPort) error {
	authority, err := pki.ParseCert([]byte(peer.Authority))
	if err != nil {
		return err
	}
	pin := nodelink.Pin{
		Cluster: peer.Name(), CA: pki.FingerprintOf(authority), Source: "record",
		NodeServer: true, VerifyNode: s.auth.NodeVerifier(peer.Name()),
	}

	conn, err := s.network.DialTCP(ctx, endpoint.String())
	if err != nil {
		return err
	}
	defer conn.Close()
	return tls.Client(conn, pin.TLS(endpoint.String(), s.Now)).HandshakeContext(ctx)
}
