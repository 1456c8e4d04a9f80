package peering

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/identity"
)

// Each host of a group has networks of its own. One whose network overlaps a peer's CIDR
// tells the CA holder, which remembers it, so that no alias moves onto another host's network.

// maxAttached limits the networks that the CA holder remembers of one host.
const maxAttached = 1024

// sendAttached is best effort: if it fails, status reports the overlap.
func (c *holderClient) sendAttached(ctx context.Context) {
	if c.Networks == nil {
		return
	}
	networks, _ := c.Networks()

	var attached []netip.Prefix
	for _, n := range networks {
		if n.Attached && len(attached) < maxAttached {
			attached = append(attached, n.Range)
		}
	}
	if attached != nil {
		_ = c.call(ctx, rpc.MethodAttached, attached, nil)
	}
}

func (h *Holder) noteAttached(ctx context.Context, networks []netip.Prefix, _ func(any)) error {
	switch {
	case h.cfg.Dial != nil:
		return errors.New("only hosts without Kubernetes have attached networks")
	case len(networks) > maxAttached:
		return fmt.Errorf("a host may report at most %d networks", maxAttached)
	}

	a := &h.agents.directory
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.attached == nil {
		a.attached = map[string][]netip.Prefix{}
	}
	key := identity.NodeKey(a.cluster, nodelink.CallerOf(ctx).Node)
	a.attached[key] = slices.DeleteFunc(networks, func(p netip.Prefix) bool { return !p.IsValid() })
	return nil
}

// attachedNetworks returns what the current hosts have reported.
func (a *agentDirectory) attachedNetworks() (all []addressplan.Network) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for key, networks := range a.attached {
		for _, cidr := range networks {
			all = append(all, addressplan.Network{
				Range: cidr, Use: "node " + a.nodes[key].Name + " has a route to it", Attached: true,
			})
		}
	}
	return all
}
