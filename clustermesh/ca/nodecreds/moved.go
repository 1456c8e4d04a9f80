package nodecreds

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"google.golang.org/grpc/peer"

	"causeway/identity/nodeapi"
)

// This file decides on addresses that pass from one machine to another, as with DHCP.

// ErrRemoved rejects a temporary member that cannot return with its pod CIDRs.
var ErrRemoved = fmt.Errorf("%w: this host was removed while it was down", nodeapi.ErrDenied)

// callerAddress returns the source IP of a request, or the zero value.
func callerAddress(ctx context.Context) netip.Addr {
	caller, ok := peer.FromContext(ctx)
	if !ok {
		return netip.Addr{}
	}
	from, _ := netip.ParseAddrPort(caller.Addr.String())
	return from.Addr().Unmap()
}

// releaseMachine takes an address from a machine that no longer has it. The evidence is that
// the request comes from that address, and that the machine's agent does not respond there.
func (s *Service) releaseMachine(ctx context.Context, g Grant, revision int64, wanted Grant) error {
	from := callerAddress(ctx)
	kept := g
	kept.Addresses = slices.DeleteFunc(slices.Clone(g.Addresses), func(a netip.Addr) bool { return a == from })

	what := wanted.overlap(kept.Claims)
	if what != "" && wanted.Temporary.applies() && wanted.overlap(Claims{PodCIDRs: g.PodCIDRs}) != "" {
		return &explained{kind: ErrRemoved, rest: fmt.Sprintf(
			", and its %s now belongs to node %s: repeat clustermesh join with the group token", what, g.Node)}
	}
	if what != "" {
		return denied("the %s belongs to node %s; if that node is gone, run clustermesh node forget %[2]s", what, g.Node)
	}

	entry, running, err := s.isRunning(ctx, g.Node)
	if err != nil {
		return err
	}
	if running && entry.Address == from {
		return denied("the address %s belongs to node %s, which is running there", from, g.Node)
	}

	s.Log.Info("an address has passed to another node", "address", from, "from", g.Node, "to", wanted.Node)
	if err := s.Store.CompareAndSwap(ctx, grantsPrefix+g.Node, revision, encode(kept)); err != nil {
		return err
	}
	return s.evict(ctx, g.Node)
}

// checkNoTwin rejects a machine that has a running member's certificate, but another address.
func (s *Service) checkNoTwin(ctx context.Context, a applicant) error {
	g, _, err := read[Grant](ctx, s.Store, grantsPrefix+a.Node)
	if err != nil || len(g.Addresses) == 0 || slices.Contains(a.Addresses, g.Addresses[0]) {
		return err
	}

	entry, running, err := s.isRunning(ctx, a.Node)
	if err != nil || !running || slices.Contains(a.Addresses, entry.Address) {
		return err
	}
	return denied("node %s is running at %s, so this machine at %s is a copy of it, or was replaced: "+
		"run clustermesh leave here", a.Node, entry.Address, a.Addresses[0])
}

// ErrReplaced rejects a machine whose node runs on another.
var ErrReplaced = fmt.Errorf("%w: another machine has taken this one's place", nodeapi.ErrDenied)

// removeCaller removes a node at its own request. A host stops its agent before it asks,
// so one that still responds belongs to another machine with the same certificate.
func (s *Service) removeCaller(ctx context.Context, node string) error {
	entry, running, err := s.isRunning(ctx, node)
	if err != nil {
		return err
	}
	if running && entry.Address != callerAddress(ctx) {
		return &explained{kind: ErrReplaced, rest: fmt.Sprintf(": node %s is running at %s", node, entry.Address)}
	}

	return s.remove(ctx, node)
}
