// Package hostdns gives Service names to a host without Kubernetes, and to its
// containers.
//
// The agent derives records from the tables, and feeds them to an unprivileged
// process that runs clustersetdns's server and outlives the agent. It also points
// the host's resolver at that process. It must not write tables or etcd.
//
// A Service's name resolves to its cluster IP in the group, else to a peer's cluster IP or its
// alias, and else, for IPv4, to an address in [SyntheticCIDR].
package hostdns

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/companion"
	"causeway/internal/problem"
	"causeway/lb"
	"causeway/tunnel/host"
)

var (
	// loopback is for resolv.conf. While the server is down, as during a boot, it
	// rejects queries at once, and clients go on to the next name server.
	loopback = netip.AddrFrom4([4]byte{127, 0, 0, 153})
	// link4 and link6 are on tunnel.DNSDevice, for systemd-resolved and containers.
	link4 = netip.AddrFrom4([4]byte{169, 254, 1, 53})
	link6 = netip.MustParseAddr("fdca:5ffd::53")

	// SyntheticCIDR has the IPs of Services whose cluster IPs a host cannot use. No
	// node's tunnel address is in it, because its pod CIDR would be in 127.0.0.0/8.
	SyntheticCIDR = netip.MustParsePrefix("247.240.0.0/12")
)

// Config holds the settings and dependencies of a Manager.
type Config struct {
	Node identity.Node
	// Domain is the cluster domain, without a final dot.
	Domain string
	// Manual leaves the host's resolver unchanged.
	Manual bool

	Tables *table.Tables
	View   func(statedb.ReadTxn, lb.Name) lb.ServiceView
	// Ready reports whether the tables are worth serving, and Complete whether
	// they have every cluster's Services.
	Ready, Complete func() bool

	// Dir has the server's socket and log. Program is this binary, and Build its ID.
	Dir, Program, Build string
	Group               *companion.Group
	Log                 *slog.Logger
}

// Manager runs a host's DNS server, and configures its resolver.
// The server runs as UID 64735.
type Manager struct {
	cfg Config

	mu sync.Mutex
	// Each error is nil while its part works.
	serverErr, resolverErr error
}

var errStarting = errors.New("the agent has not read the Services yet")

// New returns a Manager.
func New(cfg Config) *Manager {
	return &Manager{cfg: cfg, serverErr: errStarting, resolverErr: errors.New("the resolver is not configured yet")}
}

// Run returns when ctx is done. Names keep resolving then.
func (m *Manager) Run(ctx context.Context) {
	var tasks sync.WaitGroup
	tasks.Go(func() { m.supervise(ctx) })
	tasks.Go(func() { m.keepResolver(ctx) })
	tasks.Wait()
}

func (m *Manager) set(field *error, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	*field = err
}

func (m *Manager) serving() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.serverErr == nil
}

// Problems describes why names may not resolve.
func (m *Manager) Problems() problem.List {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.serverErr != nil:
		return problem.List{problem.New(problem.HostDNS,
			"the DNS server for Service names is not ready: %v", m.serverErr)}
	case m.resolverErr != nil:
		return problem.List{problem.New(problem.HostDNS,
			"Service names may not resolve on this host: %v", m.resolverErr)}
	}
	return nil
}

// ContainerAddress returns the name server for a node's containers.
func ContainerAddress(node identity.Node) netip.Addr {
	if len(node.PodCIDRs) == 1 && node.PodCIDRs[0].Addr().Is6() {
		return link6
	}
	return link4
}

// linkAddresses has link6 only if it is needed, since programs take any global
// IPv6 address to mean that the host has IPv6.
func (m *Manager) linkAddresses() []netip.Addr {
	return slices.Compact([]netip.Addr{link4, ContainerAddress(m.cfg.Node)})
}

// LogFile returns the path of the server's log, given Config.Dir.
func LogFile(dir string) string { return filepath.Join(dir, "host-dns.log") }

func socketIn(dir string) string { return filepath.Join(dir, "sock") }

// Remove restores the host's resolver, and stops the server, if there is one.
func Remove(ctx context.Context, dir string) error {
	// systemd-resolved forgets an interface's settings with the interface.
	err := host.RemoveDNSDevice()
	if inHostNetwork() {
		err = errors.Join(err, editResolvConf(resolvConf, false))
	}
	p, _ := new(companion.Supervisor).Adopt(socketIn(dir), companion.Subcommand(subcommand))
	return errors.Join(err, p.Stop(ctx, 0))
}

// InternalCIDRs have the server's addresses on an interface, which other machines could route to.
func InternalCIDRs() []netip.Prefix {
	return []netip.Prefix{netip.PrefixFrom(link4, link4.BitLen()), netip.PrefixFrom(link6, link6.BitLen())}
}
