package peering

import (
	"errors"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/tunnel/transit"
)

// contactFailed explains an error of [Holder.pair]. left is true if the peer has
// ended an earlier connection.
func contactFailed(self, peer string, left bool, err error) *declaration.Standing {
	if failure, ok := errors.AsType[*peernet.HubError](err); ok {
		return hubContactFailed(self, peer, left, failure)
	}
	switch code := rpc.CodeOf(err); {
	case errors.Is(err, transit.ErrRejected) && !left:
		return declaration.NewStanding(declaration.ReasonWaitingForPeer,
			"the transit port of cluster %s rejects this cluster: create the Peering %s there, with the same secret",
			peer, self)
	case (code == codes.NotFound || errors.Is(err, transit.ErrRejected)) && left:
		return declaration.NewStanding(declaration.ReasonPeerDisconnected,
			"cluster %s has disconnected this cluster: to reconnect, "+
				"create the Peering %s there; otherwise delete this one", peer, self)
	case code == codes.NotFound:
		return declaration.NewStanding(declaration.ReasonWaitingForPeer,
			"cluster %s has no Peering named %s yet: create it there", peer, self)
	case code == codes.FailedPrecondition:
		return declaration.NewStanding(declaration.ReasonWaitingForPeer,
			"the Peering %s in cluster %s is not accepted: see its status there",
			self, peer)
	case code == codes.Aborted:
		return declaration.NewStanding(declaration.ReasonWaitingForPeer, "cluster %s is busy with another connect", peer)
	case code == codes.PermissionDenied || code == codes.ResourceExhausted || errors.Is(err, errWrongProof):
		return declaration.NewStanding(declaration.ReasonSecretMismatch,
			"cluster %s has a different secret, or the connection is intercepted: use the same secret in both clusters",
			peer)
	case code == codes.Unimplemented:
		return declaration.NewStanding(declaration.ReasonPeerTooOld, "cluster %s does not support Peering resources: "+
			"migrate it to per-node credentials, or use clustermesh connect", peer)
	}
	return declaration.NewStanding(declaration.ReasonPeerUnreachable,
		"check that Causeway runs in cluster %s and that spec.endpoints are "+
			"reachable, or behind NAT set spec.transitEndpoints in one cluster: %s", peer, err)
}

// hubContactFailed is contactFailed for a stream that did not get through a hub.
func hubContactFailed(self, peer string, left bool, err *peernet.HubError) *declaration.Standing {
	switch noOffer := errors.Is(err, transit.ErrNoOffer); {
	case noOffer && left:
		return declaration.NewStanding(declaration.ReasonPeerDisconnected,
			"cluster %s has disconnected this cluster: to reconnect, "+
				"create the Peering %s there; otherwise delete this one", peer, self)
	case noOffer:
		return declaration.NewStanding(declaration.ReasonWaitingForPeer,
			"cluster %s has no valid Peering with the same spec.via: "+
				"create the Peering %s there", peer, self)
	}
	return declaration.NewStanding(declaration.ReasonPeerUnreachable, "%s", err)
}
