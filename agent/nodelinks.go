package agent

import (
	"context"
	"net/netip"
	"time"

	"causeway/datapath"
)

const (
	// linksPause coalesces link and address changes. A single pod's link causes
	// several events.
	linksPause = 100 * time.Millisecond
	// linksAgain is the retry interval after a failure to watch or attach to
	// links.
	linksAgain = 3 * time.Second
)

// loopbacks are the extra addresses at which local processes reach node ports,
// as with kube-proxy.
var loopbacks = []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()}

// followLinks serves external clients on all of the node's addresses and links
// as they change, until ctx is done.
func (a *agent) followLinks(ctx context.Context) error {
	changed, again := make(chan struct{}, 1), make(<-chan time.Time)
	go a.watchLinks(ctx, changed)
	for {
		select {
		case <-changed:
		case <-again:
		case <-ctx.Done():
			return nil
		}
		if !a.serveLinks() {
			again = time.After(linksAgain)
		}
		a.gatewayPath.Again()
		select {
		case <-time.After(linksPause):
		case <-ctx.Done():
			return nil
		}
	}
}

// serveLinks attaches to the current links and records their addresses. It
// returns false if it should be retried.
func (a *agent) serveLinks() bool {
	addresses, err := a.datapath.ServeLinks()
	if err != nil {
		a.log.Warn("failed to attach to some interfaces; external clients may get no response until a retry succeeds",
			"error", err)
	}
	if len(addresses) > 0 {
		a.balancer.SetNodeAddresses(append(addresses, loopbacks...))
	}
	return err == nil
}

// watchLinks signals changed whenever links or addresses may have changed.
func (a *agent) watchLinks(ctx context.Context, changed chan struct{}) {
	for ctx.Err() == nil {
		if err := datapath.WatchLinks(ctx, func() { wakeUp(changed) }); err != nil {
			a.log.Warn("cannot watch for new interfaces and addresses; polling instead", "error", err)
		}
		select {
		case <-time.After(linksAgain):
		case <-ctx.Done():
		}
	}
}
