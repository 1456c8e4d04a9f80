package peering

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"fmt"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/internal/wait/rtt"
	"causeway/kvstore"
)

// An introducer tells its declared peers about each other, with a secret for each
// pair. They then declare each other and pair as usual, so their connection does
// not depend on it.

// fleetServer is a CA holder's Fleet service.
type fleetServer struct {
	rpc.UnimplementedFleetServer
	h *Holder
}

// List describes the other peers, if the declarations of both allow it.
func (s fleetServer) List(ctx context.Context, _ *rpc.FleetRequest) (*rpc.FleetResponse, error) {
	caller, err := s.h.api.privilegedCaller(ctx)
	if err != nil {
		return nil, err
	}
	own, ok := s.introducible(ctx, caller.Peer)
	if !ok {
		return nil, rpc.Reject(codes.FailedPrecondition, rpc.Refusal_UNKNOWN,
			"its Peering for this cluster is invalid, or lacks spec.introduce: true")
	}
	entries, err := s.h.Store.List(ctx, records.PeersPrefix)
	if err != nil {
		return nil, s.h.api.localFailure(err)
	}
	resp := &rpc.FleetResponse{}
	for _, e := range entries {
		p, err := records.DecodePeer(e.Key, e.Value)
		if err != nil || p.Name() == own.Peer {
			continue
		}
		if d, ok := s.introducible(ctx, p); ok {
			resp.Members = append(resp.Members, &rpc.FleetMember{
				Cluster: d.Peer, Endpoints: d.Endpoints, TransitEndpoints: d.TransitEndpoints, Labels: d.Labels,
				ReplaceCa: d.ReplaceCA, Secret: pairSecret(own, d),
			})
		}
	}
	return resp, nil
}

func (s fleetServer) introducible(ctx context.Context, p records.Peer) (declaration.Declaration, bool) {
	if s.h.Declarations == nil || p.State != records.Connected {
		return declaration.Declaration{}, false
	}
	d, found := s.h.Declarations.Lookup(ctx, p.Name())
	return d, found && d.Introduce && d.Check(s.h.Self.Cluster) == nil
}

// pairSecret derives two peers' secret from those that they share with the
// introducer. It changes with either, and needs no state.
func pairSecret(a, b declaration.Declaration) []byte {
	if a.Peer > b.Peer {
		a, b = b, a
	}
	mac := hmac.New(sha256.New, fmt.Appendf(nil, "%x\n%x", a.Secret, b.Secret))
	fmt.Fprintf(mac, "causeway introduction\n%s\n%s\n", a.Peer, b.Peer)
	return mac.Sum(nil)
}

// Introductions is the side of a cluster that accepts introductions.
type Introductions struct{ Holder *Holder }

// From returns the declarations that a connected peer proposes. They have no scope.
func (in Introductions) From(ctx context.Context, introducer string) (all []declaration.Declaration, err error) {
	h := in.Holder
	p, found, err := h.records.Get(ctx, introducer)
	if err != nil {
		return nil, err
	} else if !found || p.State != records.Connected {
		return nil, fmt.Errorf("cluster %s is not connected", introducer)
	}
	ctx, cancel := h.network.WithTimeout(ctx, introducer, pairTimeout, rtt.Request)
	defer cancel()
	var resp *rpc.FleetResponse
	err = h.client.Call(ctx, p.Peer, func(l *rpc.Link) (err error) {
		resp, err = rpc.NewFleetClient(l.GRPC).List(ctx, &rpc.FleetRequest{})
		return err
	})
	if len(resp.GetMembers()) > records.MaxPeers {
		return nil, fmt.Errorf("cluster %s lists more than %d clusters", introducer, records.MaxPeers)
	}
	for _, m := range resp.GetMembers() {
		d := declaration.Declaration{
			Peer: m.GetCluster(), Endpoints: m.GetEndpoints(), TransitEndpoints: m.GetTransitEndpoints(),
			Labels: m.GetLabels(), ReplaceCA: m.GetReplaceCa(), Secret: m.GetSecret(), Introduced: true,
		}
		if invalid := d.Check(h.Self.Cluster); invalid != nil {
			return nil, fmt.Errorf("cluster %s lists an invalid cluster: %s", introducer, invalid.Message)
		}
		all = append(all, d)
	}
	return all, err
}

// CheckNew rejects the introduction of a cluster without a declaration if it would
// override a decision of this cluster.
func (in Introductions) CheckNew(ctx context.Context, peer string) error {
	h := in.Holder
	// The mark comes first, because it is deleted only after the disconnect.
	if _, err := h.Store.Get(ctx, declaredPrefix+peer); err == nil {
		return fmt.Errorf("the Peering %s was deleted", peer)
	} else if !errors.Is(err, kvstore.ErrNotFound) {
		return err
	}
	earlier, err := h.records.Current(ctx, peer)
	if err != nil {
		return err
	}
	if earlier.Record != nil || earlier.Lost {
		return fmt.Errorf("cluster %s is a peer without a Peering, and stays as it is", peer)
	}
	return peerstore.Terms{Earlier: earlier}.CheckIntroduction(h.Self.Cluster, false)
}

// Seal encrypts a peer's secret under the CA key, for a resource that others can
// read. The right to create Secrets would let the controller obtain any service
// account's token in its namespace.
func (in Introductions) Seal(peer string, secret []byte) []byte {
	return in.aead().Seal(nil, nil, secret, []byte(peer))
}

// Unseal is the inverse of Seal.
func (in Introductions) Unseal(peer string, sealed []byte) ([]byte, error) {
	secret, err := in.aead().Open(nil, nil, sealed, []byte(peer))
	if err != nil {
		return nil, errors.New("spec.introduced is from another cluster or Peering: set spec.secretRef instead")
	}
	return secret, nil
}

func (in Introductions) aead() cipher.AEAD {
	key := sha256.Sum256(append([]byte("causeway introduced secret\n"), in.Holder.cfg.Authority.KeyPEM()...))
	block, _ := aes.NewCipher(key[:]) // Neither call fails with a key of this size.
	aead, _ := cipher.NewGCMWithRandomNonce(block)
	return aead
}

// banIntroduced keeps a deleted declaration from being introduced again, even if it
// has never connected.
func (r *Reconciler) banIntroduced(ctx context.Context, peer string, m declaredMark) error {
	if !m.Introduced {
		return nil
	}
	return r.h.records.Decide(ctx, peer, func(s *peerstore.State) error {
		s.Disconnect(r.h.Now())
		return nil
	})
}
