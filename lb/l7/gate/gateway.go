package gate

import (
	"net/netip"
	"sync"
	"sync/atomic"

	"causeway/lb/l7/state"
	"causeway/policy"
)

// Gateway holds the policies that select the gateway proxy itself. It is safe for
// concurrent use, and the zero value allows everything.
type Gateway struct {
	inUse atomic.Bool
	// epoch counts the updates, each of which invalidates the cached permits.
	epoch atomic.Uint64

	mu   sync.RWMutex
	view policy.GatewayView
}

// Apply applies the policy-related updates and ignores the rest. The rules stay
// while no agent sends any.
func (g *Gateway) Apply(updates []state.Update) {
	g.mu.Lock()
	defer g.mu.Unlock()

	for _, u := range updates {
		switch {
		case u.Reset:
			g.view.Relist()
		case u.Synced:
			g.view.Prune()
		case u.GatewayPolicy != nil:
			g.view.Apply(u.GatewayPolicy)
		default:
			continue
		}
		g.epoch.Add(1)
	}
	g.inUse.Store(g.view.InUse())
}

// Pass returns the GatewayPass for a connection from peer.
func (g *Gateway) Pass(peer netip.Addr) *GatewayPass { return &GatewayPass{gateway: g, peer: peer} }

// GatewayPass evaluates policy for one connection to a gateway, and for the requests
// that it causes. It is safe for concurrent use.
type GatewayPass struct {
	history
	gateway *Gateway
	peer    netip.Addr

	mu      sync.Mutex
	epoch   uint64
	permits map[leg]*policy.GatewayPermits
}

// leg is a client's address with a listener's port, or a backend.
type leg struct {
	direction policy.Direction
	peer      netip.AddrPort
}

// maxCachedLegs bounds the memory of a load balancer's connection, which has many clients.
const maxCachedLegs = 64

// Admits reports whether a client may use a listener's port. r is nil for a stream,
// which may have a server name.
func (p *GatewayPass) Admits(
	client netip.Addr, port uint16, r policy.Request, serverName []byte,
) bool {
	if !p.gateway.inUse.Load() {
		return true
	}

	permits := p.permitsOf(leg{policy.Ingress, netip.AddrPortFrom(client, port)})
	said := &policy.Said{Request: r, ServerName: string(serverName), TLS: len(serverName) > 0}
	if !permits.Enforced.Allows(said) {
		p.noteDenial(netip.AddrPort{})
		return false
	}

	p.noteAudit(r, !permits.Audited.Allows(said))
	return true
}

// Allows reports whether r may go to backend. r is nil for a stream.
func (p *GatewayPass) Allows(backend netip.AddrPort, r policy.Request) bool {
	if !p.gateway.inUse.Load() {
		return true
	}

	permits := p.permitsOf(leg{policy.Egress, backend})
	said := &policy.Said{Request: r}
	if !permits.Enforced.Allows(said) {
		return false
	}

	// Otherwise the audit of Admits stands.
	if !permits.Audited.Allows(said) {
		p.noteAudit(r, true)
	}
	return true
}

// Refused records that traffic to backend was denied.
func (p *GatewayPass) Refused(backend netip.AddrPort) { p.noteDenial(backend) }

func (p *GatewayPass) permitsOf(l leg) *policy.GatewayPermits {
	p.mu.Lock()
	defer p.mu.Unlock()

	g := p.gateway
	if epoch := g.epoch.Load(); epoch != p.epoch || p.permits == nil || len(p.permits) >= maxCachedLegs {
		p.epoch, p.permits = epoch, map[leg]*policy.GatewayPermits{}
	}

	if cached := p.permits[l]; cached != nil {
		return cached
	}

	g.mu.RLock()
	defer g.mu.RUnlock()

	if l.direction == policy.Egress {
		p.permits[l] = new(g.view.Egress(l.peer))
	} else {
		client := policy.GatewayClient{Peer: p.peer, Address: l.peer.Addr()}
		p.permits[l] = new(g.view.Ingress(client, l.peer.Port()))
	}
	return p.permits[l]
}
