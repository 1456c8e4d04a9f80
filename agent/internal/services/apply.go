package services

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"

	"causeway/clustermesh/table"
	"causeway/k8s/manifest"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/observe/api"
)

// plan holds the writes of a change: the services, their address reservations, and the
// conditions. Nothing is written until all of it is planned.
type plan struct {
	*Declarer
	// writes has those that are planned, and write the one that is being planned.
	writes []write
	write  write

	results []api.ServiceResult
	applied []lb.Service
	// boundaries has those of the applied and the deleted Services.
	boundaries map[lb.Name]lb.ClusterSelector
	// done has the actions that earlier attempts have committed. It may be nil.
	done map[resultKey]string
	// entries has the Services that were read from etcd, by key. isListed means that it has all.
	entries  map[string]kvstore.Entry
	isListed bool

	// used holds the addresses in use. It is nil until an address is needed.
	used map[netip.Addr]reservation
	// reservedBy has the addresses that etcd has reserved, by owner.
	reservedBy map[string][]netip.Addr
}

// reservation records which service has an address.
type reservation struct {
	owner string // "namespace/name"
	// revision is that of the reservation's key, or 0 if etcd has none.
	revision int64
	// tablesOnly is true if only the tables show a service with the address. Either
	// etcd lost the reservation or the service was just deleted, so the address
	// goes to another service only on explicit request.
	tablesOnly bool
}

// add plans one service, and returns its result.
func (p *plan) add(ctx context.Context, wanted manifest.Declaration) (result api.ServiceResult, _ error) {
	service := wanted.Service
	entry, old, err := p.stored(ctx, service.Name)
	if err != nil {
		return result, err
	}
	if service.ClusterIPs, err = p.addresses(ctx, wanted, old.ClusterIPs); err != nil {
		return result, err
	}

	result = api.ServiceResult{Service: service.Name, Action: "created"}
	for _, ip := range service.ClusterIPs {
		result.ClusterIPs = append(result.ClusterIPs, ip.String())
	}

	value := lb.EncodeService(p.withControls(service, old))
	switch exists := old.Name == service.Name; {
	case exists && string(value) == string(entry.Value):
		// It needs no condition: a concurrent change to it counts as the later one.
		result.Action = "unchanged"
		return result, nil
	case exists:
		result.Action = "configured"
	}

	p.finishWrite(service.Name, entry, kvstore.Op{Kind: kvstore.OpPut, Key: entry.Key, Value: value})
	return result, nil
}

// stored returns a service's entry in etcd, and its value. That is zero if the entry is missing,
// or unreadable and so to be overwritten.
func (p *plan) stored(ctx context.Context, name lb.Name) (entry kvstore.Entry, service lb.Service, err error) {
	key := lb.ServiceKey(p.Cluster.Name, name)
	entry, known := p.entries[key]
	if !known && !p.isListed {
		entry, err = p.Store.Get(ctx, key)
		if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
			return entry, service, err
		}
		if p.entries != nil {
			p.entries[key] = entry
		}
	}

	entry.Key = key
	service, _ = lb.DecodeService(key, entry.Value)
	return entry, service, nil
}

// remove plans the deletion of a service.
func (p *plan) remove(ctx context.Context, name lb.Name) error {
	entry, _, err := p.stored(ctx, name)
	if err != nil {
		return err
	}
	if entry.Revision == 0 {
		return api.Missing("service %s is not declared in cluster %s", name, p.Cluster.Name)
	}
	if err := p.loadReservations(ctx); err != nil {
		return err
	}

	p.release(name, nil)
	p.decide(name, "")
	p.finishWrite(name, entry, kvstore.Op{Kind: kvstore.OpDelete, Key: entry.Key})
	return nil
}

// withControls adds the access controls that peers must have. This node's rows may
// be behind, so only the agent that writes the rows removes or changes any.
func (p *plan) withControls(service, old lb.Service) lb.Service {
	service = service.WithControls(func(name lb.Name) lb.Access {
		return table.AccessOf(p.Tables, p.Tables.DB.ReadTxn(), name)
	})
	for i := range service.Ports {
		for _, was := range old.Ports {
			if port := &service.Ports[i]; port.Name == was.Name {
				port.Controls = port.Controls.With(was.Controls)
				port.ControlSettings = cmp.Or(was.ControlSettings, port.ControlSettings)
			}
		}
	}
	return service
}

// addresses returns the service's cluster IPs, one for each requested family:
// the requested address, else its previous one, else a free one from the
// cluster's CIDR. It plans their reservations, and the release of the service's
// other addresses.
func (p *plan) addresses(
	ctx context.Context, wanted manifest.Declaration, previous []netip.Addr,
) ([]netip.Addr, error) {
	if wanted.Headless { // Only the derived Service of a host's export is.
		err := p.loadReservations(ctx)
		p.release(wanted.Name, nil)
		return nil, err
	}

	request := wanted.Families
	if len(request.Families) == 0 && len(previous) > 0 {
		// Keep the primary family even if the cluster's CIDRs change.
		request.Families = []lb.Family{lb.FamilyOf(previous[0])}
		if _, err := request.Resolve(p.Cluster.ServiceCIDRs); err != nil {
			request.Families = nil
		}
	}

	families, err := request.Resolve(p.Cluster.ServiceCIDRs)
	if err != nil {
		return nil, api.Invalid("service %s: %w", wanted.Name, err)
	}

	ips := make([]netip.Addr, len(families))
	for i, family := range families {
		of := func(ip netip.Addr) bool { return lb.FamilyOf(ip) == family }
		if j := slices.IndexFunc(wanted.ClusterIPs, of); j >= 0 {
			ips[i] = wanted.ClusterIPs[j]
		} else if j := slices.IndexFunc(previous, of); j >= 0 {
			ips[i] = previous[j]
		}
	}

	if slices.Equal(ips, previous) {
		return ips, nil
	}
	if err := p.loadReservations(ctx); err != nil {
		return nil, err
	}

	for i, ip := range ips {
		if ip.IsValid() && slices.Contains(previous, ip) {
			continue
		}
		if ips[i], err = p.reserve(wanted.Service, families[i], ip); err != nil {
			return nil, err
		}
	}
	p.release(wanted.Name, ips)
	return ips, nil
}

// reserve plans the reservation of ip or, if ip is invalid, of a free address
// in the cluster's CIDR for the family.
func (p *plan) reserve(service lb.Service, family lb.Family, ip netip.Addr) (netip.Addr, error) {
	var err error
	if ip.IsValid() {
		err = p.checkIP(service, ip)
	} else {
		ip, err = p.allocate(service, family)
	}

	if err != nil {
		return ip, err
	}

	// The condition fails the transaction if another node reserves the IP first.
	key := reservationKey(service.Cluster, ip)
	p.write.conds = append(p.write.conds, kvstore.Condition{Key: key, Revision: p.used[ip].revision})
	p.write.ops = append(p.write.ops, kvstore.Op{Kind: kvstore.OpPut, Key: key, Value: []byte(service.Name.String())})
	p.used[ip] = reservation{owner: service.Name.String()}
	return ip, nil
}

// allocate returns a free address from the cluster's CIDR for a family, which
// must exist.
func (p *plan) allocate(service lb.Service, family lb.Family) (netip.Addr, error) {
	if ip, found := p.formerIP(service.Name, family); found {
		return ip, nil
	}

	i := slices.IndexFunc(p.Cluster.ServiceCIDRs, func(r netip.Prefix) bool {
		return lb.FamilyOf(r.Addr()) == family
	})
	ip, err := lb.AllocateClusterIP(p.Cluster.ServiceCIDRs[i], service.Name, func(ip netip.Addr) bool {
		_, taken := p.used[ip]
		return taken || p.Guard(p.Cluster.Name, ip) != ""
	})
	if err != nil {
		return ip, api.Conflict("service %s: %w; delete services, or set a larger CIDR in cluster.serviceCIDRs",
			service.Name, err)
	}
	return ip, nil
}

// formerIP returns the address that a service still has in the tables, after etcd has lost it.
// Clients go on using that address, and a new access control would not cover it.
func (p *plan) formerIP(name lb.Name, family lb.Family) (netip.Addr, bool) {
	own := lb.ServiceView{Declared: p.Tables.ServicesNamed(p.Tables.DB.ReadTxn(), name)}.Of(p.Cluster.Name)
	if own == nil {
		return netip.Addr{}, false
	}

	for _, ip := range own.ClusterIPs {
		r := p.used[ip]
		if lb.FamilyOf(ip) == family && r.tablesOnly && r.owner == name.String() && p.Guard(p.Cluster.Name, ip) == "" {
			return ip, true
		}
	}
	return netip.Addr{}, false
}

// checkIP returns an error if a service cannot have the address that it
// requests.
func (p *plan) checkIP(service lb.Service, ip netip.Addr) error {
	if reason := p.Guard(service.Cluster, ip); reason != "" {
		return api.Conflict("service %s: clusterIP %s: %s; choose another, or omit it to get a free one",
			service.Name, ip, reason)
	}
	if r, taken := p.used[ip]; taken && !r.tablesOnly && r.owner != service.Name.String() {
		return api.Conflict(
			"service %s: clusterIP %s is used by service %s; choose another, or omit it to get a free one",
			service.Name, ip, r.owner)
	}
	return nil
}

// release plans the release of a service's reserved addresses, except those in
// keep. They are not reused within the same plan.
func (p *plan) release(name lb.Name, keep []netip.Addr) {
	for _, ip := range p.reservedBy[name.String()] {
		if r := p.used[ip]; r.owner == name.String() && r.revision != 0 && !slices.Contains(keep, ip) {
			p.write.ops = append(p.write.ops, kvstore.Op{Kind: kvstore.OpDelete, Key: reservationKey(p.Cluster.Name, ip)})
		}
	}
}

// loadReservations loads the addresses in use: those reserved in etcd, and those of the
// services in the tables.
func (p *plan) loadReservations(ctx context.Context) error {
	if p.used != nil {
		return nil
	}

	prefix := reservationPrefix(p.Cluster.Name)
	entries, err := p.Store.List(ctx, prefix)
	if err != nil {
		return err
	}

	p.used = map[netip.Addr]reservation{}
	for row := range p.Tables.Services.Prefix(p.Tables.DB.ReadTxn(), p.Tables.Services.ByKey(p.Cluster.Name+"/")) {
		for _, ip := range row.Object.ClusterIPs {
			p.used[ip] = reservation{owner: row.Object.Name.String(), tablesOnly: true}
		}
	}

	p.reservedBy = map[string][]netip.Addr{}
	for _, entry := range entries {
		if ip, err := netip.ParseAddr(strings.TrimPrefix(entry.Key, prefix)); err == nil {
			owner := string(entry.Value)
			p.used[ip] = reservation{owner: owner, revision: entry.Revision}
			p.reservedBy[owner] = append(p.reservedBy[owner], ip)
		}
	}
	return nil
}
