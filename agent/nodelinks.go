package agent

import (
	"context"
	"net/netip"
	"time"

	"causeway/datapath"
)

const (
	// linksPause lets changes of links and addresses come together: a pod's link alone is told of several times.
	linksPause = 100 * time.Millisecond
	// linksAgain is after how long what could not be watched, or served, is tried again.
	linksAgain = 3 * time.Second
)

// loopbacks are where a node's processes get to node ports too, as with kube-proxy.
var loopbacks = []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()}

// followLinks has clients outside of the cluster be answered at all addresses of the node, by all of its links, as these come and go, until ctx ends.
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

// serveLinks looks at the links and addresses that there are now. Returns false if it is to be tried again.
func (a *agent) serveLinks() bool {
	addresses, err := a.datapath.ServeLinks()
	if err != nil {
		a.log.Warn("failed to attach to some interfaces; external clients may get no response until a retry succeeds", "error", err)
	}
	if len(addresses) > 0 {
		a.balancer.SetNodeAddresses(append(addresses, loopbacks...))
	}
	return err == nil
}

// watchLinks gives a token whenever links or addresses may have changed.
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
