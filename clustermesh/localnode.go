package clustermesh

import (
	"context"
	"net/netip"
	"slices"

	"causeway/identity"
)

// SetTunnelKeys publishes this node's WireGuard keys, preferred key first. It
// is asynchronous: the publication row's status shows when etcd has been
// updated.
func (l *Own) SetTunnelKeys(ctx context.Context, keys []identity.TunnelKey) {
	keys = slices.Clone(keys)
	l.After(ctx, func() {
		if slices.Equal(l.Node.TunnelKeys, keys) {
			return
		}
		l.Node.TunnelKeys, l.Node.Version = keys, l.nextVersion()
		if err := l.putNode(); err != nil {
			l.Log.Error("failed to publish this node's new keys", "error", err)
		}
	})
}

// SetEncryption asynchronously publishes which traffic this node requires to be
// encrypted.
func (l *Own) SetEncryption(ctx context.Context, mode identity.Encryption) {
	l.After(ctx, func() {
		if l.Node.Encryption == mode {
			return
		}
		l.Node.Encryption, l.Node.Version = mode, l.nextVersion()
		if err := l.putNode(); err != nil {
			l.Log.Error("failed to publish this node's encryption mode", "error", err)
		}
	})
}

// SetTransitPreferred asynchronously publishes whether this node is selected as
// a transit node.
func (l *Own) SetTransitPreferred(ctx context.Context, preferred bool) {
	l.After(ctx, func() {
		if l.Node.Transit.Preferred == preferred {
			return
		}
		l.Node.Transit.Preferred, l.Node.Version = preferred, l.nextVersion()
		if err := l.putNode(); err != nil {
			l.Log.Error("failed to publish this node's transit role", "error", err)
		}
	})
}

// SetTransitExcluded asynchronously publishes whether load balancers exclude this
// node, and the port that it has as a result.
func (l *Own) SetTransitExcluded(ctx context.Context, excluded bool, port uint16) {
	l.After(ctx, func() {
		t := &l.Node.Transit
		if t.Excluded == excluded && t.Port == port {
			return
		}
		t.Excluded, t.Port, l.Node.Version = excluded, port, l.nextVersion()
		if err := l.putNode(); err != nil {
			l.Log.Error("failed to publish this node's transit role", "error", err)
		}
	})
}

// SetAliased asynchronously publishes the IDs of the clusters whose pods this
// node addresses by alias IP.
func (l *Own) SetAliased(ctx context.Context, ids []int) {
	l.After(ctx, func() {
		if slices.Equal(l.Node.Aliased, ids) {
			return
		}
		l.Node.Aliased, l.Node.Version = ids, l.nextVersion()
		if err := l.putNode(); err != nil {
			l.Log.Error("failed to publish this node's tunnel addresses", "error", err)
		}
	})
}

// SetPublicAddress asynchronously publishes this node's public IP, or that it
// has none.
func (l *Own) SetPublicAddress(ctx context.Context, ip netip.Addr) {
	l.After(ctx, func() {
		if l.Node.PublicAddress == ip {
			return
		}
		l.Node.PublicAddress, l.Node.Version = ip, l.nextVersion()
		if err := l.putNode(); err != nil {
			l.Log.Error("failed to publish this node's public address", "error", err)
		}
	})
}

// SetSecondaryIPs asynchronously publishes [identity.Node.SecondaryIPs].
func (l *Own) SetSecondaryIPs(ctx context.Context, ips []netip.Addr) {
	l.After(ctx, func() {
		if slices.Equal(l.Node.SecondaryIPs, ips) {
			return
		}
		l.Node.SecondaryIPs, l.Node.Version = ips, l.nextVersion()
		if err := l.putNode(); err != nil {
			l.Log.Error("failed to publish this node's secondary IPs", "error", err)
		}
	})
}

// SetUninstalled asynchronously publishes [identity.Node.Uninstalled].
func (l *Own) SetUninstalled(ctx context.Context) {
	l.After(ctx, func() {
		l.Node.Uninstalled, l.Node.Version = true, l.nextVersion()
		if err := l.putNode(); err != nil {
			l.Log.Error("failed to publish that this node is being uninstalled", "error", err)
		}
	})
}

// SetOverlayIPs asynchronously publishes [identity.Node.OverlayIPs].
func (l *Own) SetOverlayIPs(ctx context.Context, ips []netip.Addr) {
	l.After(ctx, func() {
		if slices.Equal(l.Node.OverlayIPs, ips) {
			return
		}
		l.Node.OverlayIPs, l.Node.Version = ips, l.nextVersion()
		if err := l.putNode(); err != nil {
			l.Log.Error("failed to publish this node's overlay IPs", "error", err)
		}
	})
}

// SetSubnets asynchronously publishes the networks that this node's external
// interfaces are on.
func (l *Own) SetSubnets(ctx context.Context, subnets []netip.Prefix) {
	l.After(ctx, func() {
		if slices.Equal(l.Node.Subnets, subnets) {
			return
		}
		l.Node.Subnets, l.Node.Version = subnets, l.nextVersion()
		if err := l.putNode(); err != nil {
			l.Log.Error("cannot publish this node's subnets", "error", err)
		}
	})
}

// SetBypasses asynchronously publishes how this node's clients can avoid Services'
// access controls.
func (l *Own) SetBypasses(ctx context.Context, bypasses []identity.Bypass) {
	l.After(ctx, func() {
		if slices.Equal(l.Node.Bypasses, bypasses) {
			return
		}
		l.Node.Bypasses, l.Node.Version = bypasses, l.nextVersion()
		if err := l.putNode(); err != nil {
			l.Log.Error("failed to publish the ways past access controls on this node", "error", err)
		}
	})
}

// SetPodDenials asynchronously publishes in which directions this node's policies deny pods.
func (l *Own) SetPodDenials(ctx context.Context, denials identity.PodDenials) {
	l.After(ctx, func() {
		if l.Node.DeniesPods == denials {
			return
		}
		l.Node.DeniesPods, l.Node.Version = denials, l.nextVersion()
		if err := l.putNode(); err != nil {
			l.Log.Error("failed to publish that this node's policies deny pods", "error", err)
		}
	})
}

// SetLocality asynchronously publishes this node's zone and region.
func (l *Own) SetLocality(ctx context.Context, at identity.Locality) {
	l.After(ctx, func() {
		if l.Node.Locality == at {
			return
		}
		l.Node.Locality, l.Node.Version = at, l.nextVersion()
		if err := l.putNode(); err != nil {
			l.Log.Error("failed to publish this node's zone and region", "error", err)
		}
	})
}
