package caholder

import (
	"bytes"
	"context"
	"net/netip"
	"strings"
	"time"

	"causeway/clustermesh/ca/nodecreds"
	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
)

const dialTimeout = 2 * time.Second

// newCredentials returns the service for nodes' certificates, and adds its routes to
// the admin API. nodes is nil without Kubernetes.
func (h *Holder) newCredentials(nodes nodecreds.Nodes, mirror nodecreds.Mirror) *nodecreds.Service {
	root := nodecreds.RootConfig(h.cfg.Endpoints, h.cfg.Authority)
	root.Dial = h.cfg.Dial
	s := nodecreds.New(nodecreds.Config{
		Cluster: h.cfg.Cluster, Authority: h.cfg.Authority, Store: h.cfg.Store, Root: root,
		Nodes: nodes, Mirror: mirror,
		OnRevoke: h.cutOff, Running: agentListens, KeyHosts: h.keyHosts, Log: h.cfg.Log,
		ExtendToken: h.cfg.ExtendJoinToken,
	})
	s.Handle(h.Mux)
	return s
}

func (h *Holder) cutOff(ctx context.Context) (steps []string, err error) {
	results, err := h.Peering.CutOff(ctx)
	for _, r := range results {
		state := "done: "
		if !r.Done {
			state = "pending: "
		}
		if r.Peer != "" {
			state += "peer " + r.Peer + ": "
		}
		steps = append(steps, state+r.Detail)
	}
	return steps, err
}

// keyHosts returns the IPs of the running CA holders and etcd members.
func (h *Holder) keyHosts(ctx context.Context) (all []netip.Addr) {
	add := func(address string) {
		if at, err := netip.ParseAddrPort(address); err == nil {
			all = append(all, at.Addr().Unmap())
		}
	}
	// Only the replicas' values are addresses. The result is a hint, so errors are ignored.
	holders, _ := h.cfg.Store.List(ctx, records.HoldersPrefix)
	for _, e := range holders {
		add(string(e.Value))
	}
	if h.cfg.Dial == nil { // Without Kubernetes, each member is a CA holder.
		return all
	}
	for _, endpoint := range h.cfg.Endpoints {
		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		if conn, err := h.cfg.Dial(ctx, strings.TrimPrefix(endpoint, "https://")); err == nil {
			add(conn.RemoteAddr().String())
			conn.Close()
		}
		cancel()
	}
	return all
}

// agentListens stands in for gossip, in which a CA holder takes no part. Another node may
// have taken over the address.
func agentListens(ctx context.Context, n identity.Node) bool {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()

	endpoint := netip.AddrPortFrom(n.Address, n.PeeringPort)
	key, listens := peering.NodeKeyAt(ctx, n.Cluster, endpoint.String())
	return listens && (key == nil || bytes.Equal(key, n.GossipKey))
}
