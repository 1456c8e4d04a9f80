package peering

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/validate"
	"causeway/kvstore"
)

// This file handles agents' requests to a CA holder. A node may be compromised,
// so a request only names a peer, and the holder gets the facts from that peer.

func (h *Holder) holderMethods() rpc.LocalHandler {
	forPeer := func(name string, do func(context.Context, records.Peer) error) rpc.LocalMethod {
		return rpc.Method(func(ctx context.Context, cluster string, _ func(any)) error {
			if err := validate.Name("cluster", cluster); err != nil {
				return err
			}
			p, found, err := h.records.Get(ctx, cluster)
			if err != nil || !found {
				return err
			}
			timeout := h.network.Timeout(cluster, joinTimeout, maintenanceTrips)
			return h.coalescer.Do(ctx, name+" "+cluster, timeout, func(ctx context.Context) error {
				return do(ctx, p.Peer)
			})
		})
	}
	admit := func(c nodelink.Caller, _ string) error {
		if !h.agents.directory.allow(c.Node) {
			return rpc.Reject(codes.ResourceExhausted, rpc.Refusal_UNKNOWN, "node %s is making too many requests", c.Node)
		}
		return nil
	}
	return rpc.LocalHandler{Auth: h.auth, Admit: admit, Methods: map[string]rpc.LocalMethod{
		rpc.MethodCheck:    forPeer(rpc.MethodCheck, h.check),
		rpc.MethodAttached: rpc.Method(h.noteAttached),
		rpc.MethodSettle:   forPeer(rpc.MethodSettle, h.settle),
		rpc.MethodRenew: forPeer(rpc.MethodRenew, func(ctx context.Context, p records.Peer) error {
			return h.Renew(ctx, p.Name())
		}),
		rpc.MethodRelocate: forPeer(rpc.MethodRelocate, func(ctx context.Context, p records.Peer) error {
			h.agents.learnPeer(ctx, p.Name())
			return h.Relocate(ctx, p.Name())
		}),
		rpc.MethodRestore: rpc.Method(func(ctx context.Context, c restoreCall, send func(any)) error {
			if c.Intent == nil {
				return h.restoreCopy(ctx, c.Peer)
			}
			accepted, err := h.role.restoreIntent(ctx, *c.Intent)
			send(accepted)
			return err
		}),
		rpc.MethodSign: rpc.Method(h.signServer),
		rpc.MethodChangeKeys: rpc.Method(func(ctx context.Context, change gossip.KeyChange, _ func(any)) error {
			return h.Keys.Change(ctx, change)
		}),
		rpc.MethodRepairKeys: forPeer(rpc.MethodRepairKeys, func(ctx context.Context, p records.Peer) error {
			return h.Keys.Repair(ctx, p.Name())
		}),
	}}
}

// settle is Settle with the CIDRs that the peer's etcd announces.
func (h *Holder) settle(ctx context.Context, p records.Peer) error {
	now, err := h.client.ReadCluster(ctx, p)
	if err != nil {
		return fmt.Errorf("read the CIDRs of peer %s: %w", p.Name(), err)
	}
	return h.Settle(ctx, p, now)
}

// sealOf authenticates the parts of a record that grant access. Endpoints and
// CIDRs are left out: they change, and are checked against the peer.
func sealOf(ca *pki.Authority, p records.Peer) string {
	key := sha256.Sum256(append([]byte("causeway peer record\n"), ca.KeyPEM()...))
	mac := hmac.New(sha256.New, key[:])
	mac.Write(records.Encode([]any{
		p.Name(), p.Cluster.ID, p.State, p.Authority, p.User, p.FirstUser, p.Isolated, p.Restricted, p.Exposed.IsZero(),
	}))
	if p.Scope.Limited() {
		mac.Write(records.Encode(p.Scope))
	}
	if p.IDAlias != (identity.IDAlias{}) {
		mac.Write(records.Encode(p.IDAlias))
	}
	if p.Relay != nil || p.Hub() != "" {
		mac.Write(records.Encode([]any{"hub", p.Relay, p.Hub()}))
	}
	if p.Path.Indirect() {
		mac.Write(records.Encode([]any{p.Path, p.StoreNames}))
	}
	if p.Transit != nil {
		mac.Write(records.Encode(p.Transit.Keys))
	}
	if p.Change != nil {
		mac.Write(records.Encode(p.Change))
	}
	return hex.EncodeToString(mac.Sum(nil))
}

// restoreCopy writes back an agent's copy of a record. It does so only in a new
// etcd in which no peer has been disconnected, or a node could undo a disconnect.
// A copy that will never be accepted is no error, so that the agent stops asking.
func (h *Holder) restoreCopy(ctx context.Context, p records.Peer) error {
	if err := records.CheckPeer(p); err != nil {
		return err
	}
	if exists, err := h.records.Exists(ctx, records.PeerKey(p.Name())); err != nil {
		return err
	} else if exists {
		return h.coalescer.Do(ctx, rpc.MethodRestore+" "+p.Name(), joinTimeout, func(ctx context.Context) error {
			return h.records.RepairUser(ctx, p.Name())
		})
	}
	_, err := h.Store.Get(ctx, peerstore.NewStoreKey)
	switch {
	case errors.Is(err, kvstore.ErrNotFound):
		err = errors.New("etcd is not new")
	case err != nil:
		return err
	case p.State == records.Joining:
		err = errors.New("the peer was never connected")
	case !hmac.Equal([]byte(p.Seal), []byte(sealOf(h.cfg.Authority, p))):
		err = errors.New("the CA holder did not write it")
	default:
		return h.Restore(ctx, []records.Peer{p})
	}
	h.Log.Warn("ignored a node's copy of a lost peer record: run clustermesh kvstore restore, or reconnect the peer",
		"peer", p.Name(), "node", nodelink.CallerOf(ctx).Node, "reason", err)
	return nil
}

const (
	nodeServerValidity = 7 * 24 * time.Hour
	// HubbleServerName is in every node's certificate, for clients that connect
	// through a load balancer or a port-forward.
	HubbleServerName = "hubble.causeway.internal"
	// HubbleRelayNames are the server names that clients of hubble-relay expect.
	HubbleRelayNames = "*.hubble-relay.cilium.io"
)

// signServer signs for the address that the node connects from, loopback and
// Hubble's names. Any other host could be etcd's.
func (h *Holder) signServer(ctx context.Context, c signCall, send func(any)) error {
	hosts := allowedHosts(c.Hosts, nodelink.RemoteAddr(ctx))
	cert, err := h.cfg.Authority.Sign(c.Request, pki.Request{
		User: records.NodeServerUser, Server: true, Hosts: hosts, Validity: nodeServerValidity,
	}, h.Now())
	if err == nil {
		send(cert)
	}
	return err
}

// allowedHosts returns the hosts that a node at from may have in a certificate.
// The cluster's CA also signs etcd's certificates, and a node must not pose as etcd.
func allowedHosts(hosts []string, from net.Addr) []string {
	source, _ := netip.ParseAddrPort(from.String())
	return slices.DeleteFunc(slices.Clone(hosts), func(host string) bool {
		ip, err := netip.ParseAddr(host)
		return host != HubbleServerName && host != HubbleRelayNames &&
			(err != nil || (!ip.IsLoopback() && ip.Unmap() != source.Addr().Unmap()))
	})
}
