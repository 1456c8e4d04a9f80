package l7

import (
	"context"
	"net"
	"net/netip"
	"time"
)

// listenToFrontends maintains a listener on each frontend's own address.
func (p *proxy) listenToFrontends(ctx context.Context) {
	open := map[netip.AddrPort]net.Listener{}
	for {
		byPort, changed := p.feed.all()
		wanted := map[netip.AddrPort]bool{}
		for _, list := range byPort {
			for _, a := range list {
				wanted[a] = true
			}
		}

		if p.cfg.Gateway {
			for _, a := range p.filters.Index.Addresses() {
				wanted[a] = true
			}
		}

		for a, l := range open {
			if !wanted[a] {
				p.acceptor.remove(l)
				delete(open, a)
			}
		}

		var retry <-chan time.Time
		for a := range wanted {
			if open[a] != nil {
				continue
			}
			l, err := net.Listen("tcp", a.String())
			if err != nil {
				p.cfg.Log.Error("failed to listen on a frontend; will retry", "frontend", a, "error", err)
				retry = time.After(time.Second)
				continue
			}
			if !p.acceptor.add(l) {
				return
			}
			open[a] = l
		}

		select {
		case <-changed:
		case <-retry:
		case <-p.drain.started:
			return
		case <-ctx.Done():
			return
		}
	}
}
