package links

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"causeway/identity"
)

// ownMTUInterval is how often full-size echoes go to the nodes that Own monitors.
// Within a cluster, nothing adapts to a lower path MTU.
const ownMTUInterval = 15 * time.Second

// CheckMTU returns the size of the largest pod packets that this node sends to
// another, and the largest size that arrives. path is smaller only for a black
// hole, and 0 if that is below the minimum MTU. Both are 0 without a result.
func (ls *Links) CheckMTU(ctx context.Context, node identity.Node) (mtu, path int) {
	mtu = ls.mtuTo(node)
	if node.MTU > 0 {
		mtu = min(mtu, node.MTU)
	}
	if l := ls.get(node.Cluster); l != nil {
		if limit := l.snapshot().limit; limit > 0 {
			mtu = min(mtu, limit)
		}
	}
	p := ls.proberFor(node, minSweepTimeout)
	delivered, err := p.delivers(ctx, mtu)
	if delivered {
		return mtu, mtu
	}
	if err == nil {
		path, err = p.search(ctx, mtu)
	}
	if err != nil {
		return 0, 0
	}
	return mtu, path
}

// watchMTU checks the monitored paths until ctx is done. A check without a result
// keeps the last one.
func (o *Own) watchMTU(ctx context.Context) {
	for {
		select {
		case <-time.After(ownMTUInterval):
		case <-ctx.Done():
			return
		}
		o.mu.Lock()
		paths := slices.Collect(maps.Values(o.paths))
		o.mu.Unlock()
		for _, p := range paths {
			o.mu.Lock()
			node, silent := p.node, p.silent(time.Now())
			o.mu.Unlock()
			if silent {
				continue
			}
			if mtu, path := o.Links.CheckMTU(ctx, node); mtu > 0 {
				o.mu.Lock()
				p.mtu, p.pathMTU = mtu, path
				o.mu.Unlock()
			}
		}
	}
}

// BlackHoles describes the monitored paths that drop large packets.
func (o *Own) BlackHoles() (list []string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for name, p := range o.paths {
		if p.pathMTU >= p.mtu || p.silent(time.Now()) {
			continue
		}
		advice := "raise the MTU of the network between the nodes"
		if p.pathMTU > 0 {
			advice += fmt.Sprintf(", or lower Causeway's MTU by %d bytes", p.mtu-p.pathMTU)
		}
		list = append(list, fmt.Sprintf("packets of %d bytes to %s are dropped while smaller ones get through, "+
			"so large transfers hang: %s", p.mtu, name, advice))
	}
	slices.Sort(list)
	return list
}
