package services

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/internal/wait"
	"causeway/lb"
)

// A connection to the proxy needs its L7 frontend, whose address is local, and the
// port's route. So a port that leaves L7 keeps both until its last connection has
// ended, and is marked as draining meanwhile.

const (
	// drainInterval is the shortest time between two listings of the node's sockets.
	// It also lets a handshake finish that began before its frontend was draining.
	drainInterval = time.Second
	// drainCost keeps the listings to a hundredth of the time on a busy node.
	drainCost = 100
)

// proxiedService has the ports at which the proxy may have a service's connections.
// It is replaced on a change, and never modified.
//
// While one drains, a global Service ignores trafficDistribution on this node, and in chained mode
// the Service is balanced here even if it is not global.
type proxiedService struct {
	ports []uint16
	// draining has the L7 frontends of those ports that get no new connections.
	draining []lb.FrontendKey
}

// proxyDrains tracks the proxied services. A nil one tracks nothing.
type proxyDrains struct {
	// These belong to the Deriver's goroutine. inherited has the previous agent's L7
	// frontends, until a service claims them.
	services  map[lb.Name]*proxiedService
	inherited map[netip.AddrPort]bool

	// changed is signaled when idle has an entry.
	changed chan struct{}

	mu sync.Mutex
	// draining has the services with a draining port. They move to idle once those
	// have no connections.
	draining, idle map[lb.Name]*proxiedService
}

// DrainProxiedPorts keeps the proxy's connections open when their port leaves L7.
// inherited has the L7 frontends in the kernel, and inUse returns those of its
// addresses that have a connection. Call it before Run, and run the returned task.
func (b *Deriver) DrainProxiedPorts(
	inherited []netip.AddrPort, inUse func([]netip.AddrPort) (map[netip.AddrPort]bool, error),
) (task func(context.Context)) {
	d := &proxyDrains{
		services: map[lb.Name]*proxiedService{}, inherited: map[netip.AddrPort]bool{},
		changed:  b.drained,
		draining: map[lb.Name]*proxiedService{}, idle: map[lb.Name]*proxiedService{},
	}
	for _, address := range inherited {
		d.inherited[address] = true
	}
	b.views.proxied = d

	return func(ctx context.Context) {
		for pause := drainInterval; wait.Sleep(ctx, pause); {
			start := time.Now()
			d.findIdle(b.tables, inUse)
			pause = max(drainInterval, drainCost*time.Since(start))
		}
	}
}

// portsOf returns [lb.ServiceView.Proxied].
func (d *proxyDrains) portsOf(name lb.Name) []uint16 {
	if d == nil || d.services[name] == nil {
		return nil
	}
	return d.services[name].ports
}

// adopt adds the ports that the previous agent had at L7 to a service's view.
func (d *proxyDrains) adopt(view *lb.ServiceView) {
	if d == nil || len(d.inherited) == 0 {
		return
	}

	for _, s := range view.Declared {
		for _, ip := range s.ClusterIPs {
			for _, p := range s.Ports {
				direct := netip.AddrPortFrom(ip, p.Port)
				shadow := netip.AddrPortFrom(shadowAddress(ip), p.Port)
				if d.inherited[direct] || d.inherited[shadow] {
					view.Proxied = append(slices.Clip(view.Proxied), p.Port)
				}
				delete(d.inherited, direct)
				delete(d.inherited, shadow)
			}
		}
	}
}

// record notes the L7 frontends that a service has now.
func (d *proxyDrains) record(name lb.Name, frontends []lb.Frontend) {
	if d == nil {
		return
	}

	var now proxiedService
	for _, f := range frontends {
		if f.L7 && !slices.Contains(now.ports, f.Port) {
			now.ports = append(now.ports, f.Port)
		}
		if f.L7 && f.Draining {
			now.draining = append(now.draining, f.FrontendKey)
		}
	}
	d.set(name, &now)
}

func (d *proxyDrains) set(name lb.Name, now *proxiedService) {
	old := d.services[name]
	if old != nil && slices.Equal(old.ports, now.ports) && slices.Equal(old.draining, now.draining) {
		return
	}

	delete(d.services, name)
	if len(now.ports) > 0 {
		d.services[name] = now
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.draining, name)
	delete(d.idle, name)
	if len(now.draining) > 0 {
		d.draining[name] = now
	}
}

// findIdle reports the draining services that have no connections to the Deriver.
func (d *proxyDrains) findIdle(
	t *table.Tables, inUse func([]netip.AddrPort) (map[netip.AddrPort]bool, error),
) {
	d.mu.Lock()
	candidates := maps.Clone(d.draining)
	d.mu.Unlock()

	read := t.DB.ReadTxn()
	var addresses []netip.AddrPort
	for name, s := range candidates {
		if !s.isApplied(read, t) {
			delete(candidates, name)
			continue
		}
		addresses = append(addresses, s.addresses()...)
	}

	if len(addresses) == 0 {
		return
	}

	// After an error the ports keep draining, which breaks nothing.
	used, err := inUse(addresses)
	if err != nil {
		return
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	for name, s := range candidates {
		busy := slices.ContainsFunc(s.addresses(), func(a netip.AddrPort) bool { return used[a] })
		if !busy && d.draining[name] == s {
			d.idle[name] = s
			wait.Notify(d.changed)
		}
	}
}

func (s *proxiedService) addresses() (all []netip.AddrPort) {
	for _, key := range s.draining {
		all = append(all, netip.AddrPortFrom(key.Address, key.Port))
	}
	return all
}

// isApplied reports whether the kernel has sent no connection to the draining
// frontends for drainInterval.
func (s *proxiedService) isApplied(read statedb.ReadTxn, t *table.Tables) bool {
	for _, key := range s.draining {
		row, _, ok := t.Frontends.Get(read, t.Frontends.ByKey(table.FrontendKey(lb.Frontend{FrontendKey: key})))
		if !ok {
			continue // It was rejected.
		}
		if status := row.Status(); status.Kind != table.Done || time.Since(status.At) < drainInterval {
			return false
		}
	}
	return true
}

// endIdle forgets the draining ports of the idle services, and adds those to dirty.
func (d *proxyDrains) endIdle(dirty map[lb.Name]struct{}) {
	if d == nil {
		return
	}

	d.mu.Lock()
	idle := maps.Clone(d.idle)
	d.mu.Unlock()

	for name, s := range idle {
		remaining := slices.DeleteFunc(slices.Clone(s.ports), func(port uint16) bool {
			return slices.ContainsFunc(s.draining, func(key lb.FrontendKey) bool {
				return key.Port == port
			})
		})
		d.set(name, &proxiedService{ports: remaining})
		dirty[name] = struct{}{}
	}
}
