package peering

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
)

// This file has the agent's side of the CA holders: discovery and calls.

const (
	// replicasPrefix has a leased key for each running holder, with its host:port.
	replicasPrefix = records.HoldersPrefix + "replicas/"
)

// holderDirectory is an agent's copy of HoldersPrefix.
type holderDirectory struct {
	*Config
	merges pendingMerges
	expiry watchedExpiry
	// hasSealSecret is nil until etcd is listed.
	hasSealSecret atomic.Pointer[bool]

	mu       sync.Mutex
	listed   bool
	replicas map[string]string
	rotation *rotation
	guests   map[string]tokens.Guest // by key
	// transit holds the addresses written by PublishTransit.
	transit []string
}

func (h *holderDirectory) watch(ctx context.Context) error {
	for batch := range h.Store.Watch(ctx, records.HoldersPrefix) {
		h.applySealSecret(batch)
		h.mu.Lock()
		if h.replicas == nil {
			h.replicas = map[string]string{}
		}
		changed := false
		for _, e := range batch.Events {
			switch gone := e.Kind == kvstore.EventDelete; {
			case h.merges.apply(e), h.expiry.apply(e):
			case h.applyTransit(e):
				changed = true
			case e.Key == rotationKey && gone:
				h.rotation = nil
			case e.Key == rotationKey:
				h.rotation = new(rotation)
				_ = json.Unmarshal(e.Value, h.rotation) // even with a bad value, the key means that a rotation is due
			case gone:
				delete(h.replicas, e.Key)
			case strings.HasPrefix(e.Key, replicasPrefix):
				h.replicas[e.Key] = string(e.Value)
			}
		}
		h.listed = h.listed || batch.Listed
		h.mu.Unlock()
		if changed && h.TransitChanged != nil {
			h.TransitChanged()
		}
	}
	return nil
}

// watchWork is watch for a CA holder, which needs only the unfinished work.
func (h *holderDirectory) watchWork(ctx context.Context) error {
	for batch := range h.Store.Watch(ctx, records.HoldersPrefix) {
		h.applySealSecret(batch)
		for _, e := range batch.Events {
			h.merges.apply(e)
			h.expiry.apply(e)
		}
	}
	return nil
}

func (h *holderDirectory) addresses() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	all := slices.Compact(slices.Sorted(maps.Values(h.replicas)))
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

func (h *holderDirectory) problems() (all problem.List) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.listed && len(h.replicas) == 0 {
		all = append(all, problem.New(problem.Certificate,
			"%v: existing traffic continues, but clusters cannot connect or disconnect, and "+
				"certificates are not renewed", nodelink.ErrNoHolder))
	}
	if r := h.rotation; r != nil && r.Problem != "" {
		all = append(all, problem.New(problem.Certificate,
			"a revoked node still knows the gossip keys, and rotating them is retried: %s", r.Problem))
	}
	return all
}

// holderClient calls the cluster's CA holders. It is the maintainer of an agent
// without the CA key.
type holderClient struct {
	*Config
	network *peernet.Network
	holders *holderDirectory
	dialer  nodelink.HolderDialer
}

func newHolderClient(
	cfg *Config, n *peernet.Network, auth *nodelink.Authenticator, holders *holderDirectory,
) *holderClient {
	c := &holderClient{Config: cfg, network: n, holders: holders}
	c.dialer = nodelink.HolderDialer{Auth: auth, Addresses: holders.addresses, Dial: c.dialFromNode}
	return c
}

// dialFromNode connects from the node's address, which is the only one that a CA
// holder puts into the node's certificates.
func (c *holderClient) dialFromNode(ctx context.Context, address string) (net.Conn, error) {
	d := etcd.NewDialer()
	if from := c.Address.Addr(); from.IsValid() {
		d.LocalAddr = &net.TCPAddr{IP: from.AsSlice()}
	}
	return d.DialContext(ctx, "tcp", address)
}

// call calls a method of any CA holder.
func (c *holderClient) call(ctx context.Context, method string, request any, receive func([]byte) error) error {
	return c.callWithin(ctx, holderCallTimeout, method, request, receive)
}

// holderCallTimeout limits a call to a CA holder.
const holderCallTimeout = 2 * joinTimeout

// callAbout calls a method for which the holder contacts a peer.
func (c *holderClient) callAbout(ctx context.Context, method, peer string) error {
	return c.callWithin(ctx, c.network.Timeout(peer, holderCallTimeout, maintenanceTrips), method, peer, nil)
}

func (c *holderClient) callWithin(
	ctx context.Context, timeout time.Duration, method string, request any, receive func([]byte) error,
) error {
	conn, err := c.dialer.Connect(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return rpc.CallLocal(ctx, conn, method, request, receive)
}

func (c *holderClient) renew(ctx context.Context, name string) error {
	return c.callAbout(ctx, rpc.MethodRenew, name)
}

func (c *holderClient) relocate(ctx context.Context, name string) error {
	return c.callAbout(ctx, rpc.MethodRelocate, name)
}

func (c *holderClient) settle(ctx context.Context, known records.Peer, _ identity.ClusterInfo) error {
	c.sendAttached(ctx)
	return c.callAbout(ctx, rpc.MethodSettle, known.Name())
}

func (c *holderClient) restore(ctx context.Context, peers []records.Peer) error {
	for _, p := range peers {
		if err := c.call(ctx, rpc.MethodRestore, p, nil); err != nil {
			return err
		}
	}
	return nil
}

func (c *holderClient) restoreIntent(ctx context.Context, i peerstore.StoredIntent) (accepted bool, err error) {
	err = c.call(ctx, rpc.MethodRestore, restoreCall{Intent: &i}, rpc.Into(&accepted))
	return accepted, err
}

func (c *holderClient) changeKeys(ctx context.Context, change gossip.KeyChange) error {
	return c.callWithin(ctx, keyChangeTimeout+holderCallTimeout, rpc.MethodChangeKeys, change, nil)
}

func (c *holderClient) repairKeys(ctx context.Context, peer string) error {
	return c.callAbout(ctx, rpc.MethodRepairKeys, peer)
}

func (c *holderClient) problems() problem.List { return c.holders.problems() }

func (c *holderClient) handleRejection(ctx context.Context, p records.Peer, err error) {
	if !errors.Is(err, records.ErrLeft) && rpc.ReasonIn(err) != rpc.Refusal_REPLACED {
		return
	}
	if err := c.callAbout(ctx, rpc.MethodCheck, p.Name()); err != nil {
		c.Log.Debug("failed to report a peer's rejection to the CA holder", "cluster", p.Name(), "error", err)
	}
}

// checkUndeclared passes, because a node can neither read the key nor disconnect.
func (*holderClient) checkUndeclared(context.Context, string) error { return nil }
