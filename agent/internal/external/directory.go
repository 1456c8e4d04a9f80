// Package external offers peers this cluster's backends outside the pod network:
// the addresses of manual EndpointSlices, and host-network pods.
//
// A few nodes run a forwarder for each, and announce it in their address entries. A
// [Supervisor] decides which forwarders this node runs. A [Directory] decides what may be
// forwarded to, and which forwarders peers get. Neither writes to etcd.
package external

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/cespare/xxhash/v2"
	"github.com/cilium/statedb"

	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
)

// maxPublished limits the forwarders per backend that peers get. A slice of 25
// backends then stays within lb.MaxSliceBackends.
const maxPublished = 4

// Directory implements [clustermesh.ExternalBackends].
type Directory struct {
	Tables     *table.Tables
	Cluster    identity.ClusterInfo
	Node       identity.Node
	Kubernetes bool
	// Allowed is the administrator's list of CIDRs.
	Allowed []netip.Prefix
	Claims  *clustermesh.Claims
	// StoreAt returns the cluster whose etcd has an address.
	StoreAt func(netip.Addr) (cluster string, ok bool)

	mu      sync.Mutex
	changed chan struct{}
	// externalIPs has those of this cluster's Services. The Supervisor maintains it.
	externalIPs map[lb.Name][]netip.Addr
}

// Changed returns a channel that is closed when Forwarders may have other results.
func (d *Directory) Changed() <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.changed == nil {
		d.changed = make(chan struct{})
	}
	return d.changed
}

func (d *Directory) notify() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.changed != nil {
		close(d.changed)
		d.changed = nil
	}
}

// IsExternal reports whether a local backend is outside the pod network.
func (d *Directory) IsExternal(read statedb.ReadTxn, b lb.Backend) bool {
	switch {
	case !d.Kubernetes:
		return b.Node == ""
	case d.Node.Numbered(): // Its pod CIDRs have other machines too.
		return b.Node == "" || b.Endpoint == "" || d.nodeAt(read, b.Address) != ""
	}
	return !contains(d.Cluster.PodCIDRs, b.Address)
}

// Forwarders returns the backends that peers get instead of b. All but the first are
// standbys, marked as terminating: peers use those only as a last resort,
// so b has the share of one pod, and peers can fail over without this cluster's help.
func (d *Directory) Forwarders(read statedb.ReadTxn, b lb.Backend) (published []lb.Backend, err error) {
	host, err := d.check(read, b)
	if err != nil {
		return nil, fmt.Errorf("backend %s is not offered to peers: %w", b.Address, err)
	}
	all := d.forwarders(read, lb.ForwarderName(d.userName(read, b.Service), b.Address), b.Address, b.Ports)
	for _, f := range all {
		if !f.works || (host != "" && (f.Node != host || !f.covers)) || len(published) == maxPublished {
			continue
		}
		via := b
		via.Address = f.Prefix.Addr()
		via.Node = f.Node
		via.Endpoint = f.Endpoint
		via.Terminating = b.Terminating || len(published) > 0
		published = append(published, via)
	}
	if len(published) == 0 {
		return nil, fmt.Errorf("backend %s is not offered to peers: %w", b.Address, whyNone(b, host, all))
	}
	return published, nil
}

func whyNone(b lb.Backend, host string, all []forwarder) error {
	if host != "" {
		return fmt.Errorf("node %s does not forward to it: check that %s is a host-network pod there, "+
			"and declares %s as a containerPort", host, b.Endpoint, portList(b.Ports))
	}
	if len(all) == 0 {
		return fmt.Errorf("no node forwards to it: check that it accepts %s from the nodes' IPs, and the nodes' status",
			portList(b.Ports))
	}
	var nodes []string
	for _, f := range all[:min(len(all), maxPublished)] {
		nodes = append(nodes, f.Node)
	}
	return fmt.Errorf("it accepts no connection to %s from %s: check the server, its firewall and the nodes' firewalls",
		portList(b.Ports), strings.Join(nodes, ", "))
}

func portList(ports []lb.BackendPort) string {
	var texts []string
	for _, p := range ports {
		texts = append(texts, fmt.Sprintf("%d/%s", p.Port, p.Protocol))
	}
	return strings.Join(texts, ", ")
}

// Explain returns why one of a shared service's external backends is not offered, or nil.
func (d *Directory) Explain(read statedb.ReadTxn, service lb.Name) (err error) {
	for b := range d.Tables.EachBackendFrom(read, d.Cluster.Name, service) {
		if d.IsExternal(read, b) {
			if _, err = d.Forwarders(read, b); err != nil {
				break
			}
		}
	}
	return err
}

// userName lets a Service that is both global and exported use the same forwarders.
func (d *Directory) userName(read statedb.ReadTxn, service lb.Name) lb.Name {
	services := d.Tables.Services
	if row, _, ok := services.Get(read, services.ByKey(d.Cluster.Name+"/"+service.String())); ok {
		if exported, derived := row.Object.DerivedOf(); derived {
			return exported
		}
	}
	return service
}

// forwarder is one node's forwarder to a backend.
type forwarder struct {
	identity.Address
	// live is false if its node is dead or drained. works means that it reaches the
	// backend as far as is known, and covers that it has all of the backend's ports,
	// which it may not while its agent is down.
	live, works, covers bool
}

func (f forwarder) good() bool { return f.live && f.works && f.covers }

// forwarders returns a backend's forwarders, best first. All nodes agree on the order.
func (d *Directory) forwarders(read statedb.ReadTxn, name lb.Name, ip netip.Addr, ports []lb.BackendPort) (all []forwarder) {
	for _, a := range table.Forwarders(d.Tables, read, d.Cluster.Name, name) {
		if a.Prefix.Addr().Is4() == ip.Is4() {
			lacksPort := slices.ContainsFunc(ports, func(p lb.BackendPort) bool { return !a.Forwarding.Covers(p.Port, p.Protocol) })
			all = append(all, forwarder{a, d.isLive(read, a.Node), a.Forwarding.Reaches, !lacksPort})
		}
	}
	if isSilent(all, ports) {
		for i := range all {
			all[i].works = true
		}
	}
	seed := xxhash.Sum64String(name.String())
	slices.SortFunc(all, func(a, b forwarder) int {
		return cmp.Or(trueFirst(a.works, b.works), trueFirst(a.live, b.live), trueFirst(a.covers, b.covers),
			cmp.Compare(rank(seed, a.Node), rank(seed, b.Node)))
	})
	return all
}

// isSilent reports whether a backend may work although it responds to no node's probes.
func isSilent(all []forwarder, ports []lb.BackendPort) bool {
	return slices.ContainsFunc(ports, func(p lb.BackendPort) bool { return p.Protocol == l4.UDP }) &&
		!slices.ContainsFunc(all, func(f forwarder) bool { return f.live && f.Forwarding.Reaches })
}

func (d *Directory) isLive(read statedb.ReadTxn, node string) bool {
	return !d.Tables.QuarantinedByGossip(read, identity.NodeName{Cluster: d.Cluster.Name, Node: node})
}

// rank orders the nodes for a backend by rendezvous hashing, lowest first.
func rank(seed uint64, node string) uint64 {
	return (seed ^ xxhash.Sum64String(node)) * 0x9e3779b97f4a7c15
}

func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}
