package filter

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"time"

	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/routing"
)

const (
	// A request starts a lookup if the last one is older than refreshAfter, or
	// retryAfter if there is no address. It waits for the result if there is no
	// address, or after waitAfter.
	refreshAfter, retryAfter, waitAfter = 10 * time.Second, time.Second, time.Minute
	lookupTimeout                       = 5 * time.Second
	// maxStale is how long addresses stay in use while DNS servers fail.
	maxStale = time.Hour
	// maxServers limits the addresses of one name.
	maxServers = 64
)

// Names resolves the names of external backends. Tests replace its functions.
type Names struct {
	Lookup func(ctx context.Context, host string) ([]netip.Addr, error)
	// NodeLocal reports whether an address is one that only the node may reach.
	NodeLocal func(netip.Addr) bool
	// Outside returns the addresses that belong to no pod, Service, Gateway or node
	// of the mesh. Those would see the gateway's identity, whichever namespace owns
	// the name. It is nil for a proxy without a mesh.
	Outside func(context.Context, []netip.Addr) ([]netip.Addr, error)
}

func lookupHost(ctx context.Context, host string) ([]netip.Addr, error) {
	if _, err := netip.ParseAddr(host); err != nil {
		host += "." // The node's search domains must not apply.
	}
	return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
}

func isNodeLocal(a netip.Addr) bool {
	return a.Zone() != "" || rejectNodeLocal("", netip.AddrPortFrom(a, 0).String(), nil) != nil
}

// resolve returns the permitted addresses of a host, and why any are missing.
// final is false if an earlier result is the better one. known lists that result.
func (n *Names) resolve(
	ctx context.Context, host string, known []netip.Addr,
) (all []netip.Addr, final bool, err error) {
	found, err := n.Lookup(ctx, host)
	if err != nil {
		dns, ok := errors.AsType[*net.DNSError](err)
		return nil, ok && dns.IsNotFound, err
	}

	for _, a := range found {
		a = a.Unmap()
		if n.NodeLocal(a) {
			err = fmt.Errorf("%s is local to the node", a)
		} else {
			all = append(all, a)
		}
	}

	slices.SortFunc(all, netip.Addr.Compare)
	all = slices.Compact(all)
	if len(all) > maxServers {
		all = all[:maxServers]
	}

	if n.Outside == nil || len(all) == 0 {
		return all, true, err
	}

	outside, failed := n.Outside(ctx, all)
	if failed != nil {
		outside = known
		err = fmt.Errorf("new addresses are not used until the agent has checked them: %w", failed)
	} else if len(outside) < len(all) {
		err = errors.New("an address is inside the mesh: name its Service as NAME.NAMESPACE.svc instead")
	}
	return slices.DeleteFunc(all, func(a netip.Addr) bool { return !slices.Contains(outside, a) }), true, err
}

// externalName is the cached addresses of an external backend. It is refreshed
// on use, so an idle one costs nothing.
type externalName struct {
	host   string
	number uint16
	port   *balance.Port

	mu sync.Mutex
	// tried is when the last lookup ended, and resolved when the last final one did.
	tried, resolved time.Time
	running         chan struct{} // nil unless a lookup is in progress
}

// newExternalName returns nil unless the backend has a valid External.
func newExternalName(b *routing.Backend, table *balance.Table) *externalName {
	host, port, _ := net.SplitHostPort(b.External)
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil || host == "" {
		return nil
	}
	return &externalName{
		host: host, number: uint16(number), port: table.External(b.Key(l4.TCP, lb.IPv4)),
	}
}

// current returns the port once its addresses are recent enough, or ctx has ended.
func (x *externalName) current(ctx context.Context, f *Filters) *balance.Port {
	x.mu.Lock()
	age := time.Since(x.tried)
	empty := len(x.port.Endpoints()) == 0
	if x.running == nil && (age >= refreshAfter || (empty && age >= retryAfter)) {
		x.running = make(chan struct{})
		go x.refresh(f)
	}

	running := x.running
	x.mu.Unlock()
	if running != nil && (empty || age >= waitAfter) {
		select {
		case <-running:
		case <-ctx.Done():
		}
	}
	return x.port
}

func (x *externalName) refresh(f *Filters) {
	ctx, cancel := context.WithTimeout(f.ctx, lookupTimeout)
	defer cancel()
	var known []netip.Addr
	for _, e := range x.port.Endpoints() {
		known = append(known, e.Address().Addr())
	}

	addresses, final, err := f.Names.resolve(ctx, x.host, known)
	if err != nil {
		f.warn("failed to resolve an ExternalName backend",
			"service", x.port.Key().Service, "name", x.host, "error", err)
	}

	var servers []netip.AddrPort
	for _, a := range oneFamily(addresses, f.cfg.Table.Self().Sources) {
		servers = append(servers, netip.AddrPortFrom(a, x.number))
	}

	x.mu.Lock()
	defer x.mu.Unlock()

	x.tried = time.Now()
	if final {
		x.resolved = x.tried
	}
	if final || x.tried.Sub(x.resolved) > maxStale {
		x.port.SetServers(servers)
	}
	close(x.running)
	x.running = nil
}

// oneFamily keeps the IPv4 addresses, or the IPv6 ones if there are no others or
// the node's own are all IPv6. Many nodes have no route for the other family.
func oneFamily(addresses, own []netip.Addr) []netip.Addr {
	drop := netip.Addr.Is6
	if len(own) > 0 && !slices.ContainsFunc(own, netip.Addr.Is4) {
		drop = netip.Addr.Is4
	}
	if kept := slices.DeleteFunc(slices.Clone(addresses), drop); len(kept) > 0 {
		return kept
	}
	return addresses
}
