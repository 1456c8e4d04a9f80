package pool

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// maxReleased bounds the history of released addresses.
const maxReleased = 4096

// Reasons of a [Problem].
const (
	ReasonExhausted   = "AddressPoolExhausted"
	ReasonUnavailable = "AddressUnavailable"
)

// Service is the allocator's view of a Kubernetes Service.
type Service struct {
	// Name is NAMESPACE/NAME.
	Name string
	// Created breaks ties: the oldest Service wins.
	Created time.Time
	// Wanted is set if the Service should have addresses from this pool.
	Wanted bool
	// Families each get one address. With Required, a family that the pool lacks
	// is a problem even if another family is served.
	Families []Family
	Required bool
	// Requested lists the exact addresses to assign, instead of one per family.
	Requested []netip.Addr
	// Frozen keeps the current addresses and adds none, for a malformed request.
	Frozen bool
	// Status holds the addresses in the Service's status, whoever wrote them. No
	// other Service gets them.
	Status []netip.Addr
}

// Result is the allocation of one Service.
type Result struct {
	Name      string
	Addresses []netip.Addr
	Problems  []Problem
}

// Problem explains a missing address.
type Problem struct{ Reason, Message string }

type entry struct {
	Service
	held     []netip.Addr
	problems []Problem
}

// Allocator assigns a pool's addresses. It is not safe for concurrent use.
//
// A Service without an address gets the Event AddressPoolExhausted, AddressUnavailable or
// InvalidAddressRequest. The history of released addresses does not survive a restart.
type Allocator struct {
	pool     Pool
	services map[string]*entry
	owners   map[netip.Addr]*entry
	// statusIPs and nodeIPs map an address to the Services or nodes that have it.
	statusIPs, nodeIPs map[netip.Addr][]string
	nodes              map[string][]netip.Addr
	// released holds the addresses that are used last, oldest first: DNS records
	// and clients may still point at them.
	released []netip.Addr
	// dirty Services are evaluated by the next Flush, and waiting ones too if an
	// address has been freed.
	dirty, waiting map[string]*entry
	freed          bool
}

// New returns an allocator without Services. Put all existing Services and nodes
// before the first Flush.
func New(p Pool) *Allocator {
	return &Allocator{
		pool: p, services: map[string]*entry{}, owners: map[netip.Addr]*entry{},
		statusIPs: map[netip.Addr][]string{}, nodeIPs: map[netip.Addr][]string{}, nodes: map[string][]netip.Addr{},
		dirty: map[string]*entry{}, waiting: map[string]*entry{},
	}
}

// Put adds or replaces a Service. The next Flush has a result for it.
func (a *Allocator) Put(s Service) {
	e := a.services[s.Name]
	if e == nil {
		e = &entry{}
		a.services[s.Name] = e
	}
	a.reindex(a.statusIPs, s.Name, e.Status, s.Status)
	e.Service, a.dirty[s.Name] = s, e
}

// Delete removes a Service and releases its addresses.
func (a *Allocator) Delete(name string) {
	e := a.services[name]
	if e == nil {
		return
	}
	a.reindex(a.statusIPs, name, e.Status, nil)
	a.release(e, func(netip.Addr) bool { return true })
	delete(a.services, name)
	delete(a.dirty, name)
	delete(a.waiting, name)
}

// SetNode records a node's addresses, or nil after its deletion. They are never
// assigned, and a Service that has one loses it.
func (a *Allocator) SetNode(name string, addresses []netip.Addr) {
	a.reindex(a.nodeIPs, name, a.nodes[name], addresses)
	a.nodes[name] = addresses
	if len(addresses) == 0 {
		delete(a.nodes, name)
	}
	for _, address := range addresses {
		if e := a.owners[address]; e != nil {
			a.dirty[e.Name] = e
		}
	}
}

func (a *Allocator) reindex(index map[netip.Addr][]string, name string, before, after []netip.Addr) {
	for _, address := range before {
		index[address] = slices.DeleteFunc(index[address], func(n string) bool { return n == name })
		if len(index[address]) == 0 {
			delete(index, address)
		}
		a.freed = a.freed || !slices.Contains(after, address)
	}
	for _, address := range after {
		index[address] = append(index[address], name)
	}
}

// Flush allocates addresses, and returns the results that may have changed.
func (a *Allocator) Flush() (results []Result) {
	for _, e := range a.dirty {
		a.release(e, func(address netip.Addr) bool { return !a.eligible(e, address) })
	}
	if a.freed {
		maps.Copy(a.dirty, a.waiting)
	}
	entries := slices.SortedFunc(maps.Values(a.dirty), func(x, y *entry) int {
		return cmp.Or(x.Created.Compare(y.Created), strings.Compare(x.Name, y.Name))
	})
	// Addresses in use take precedence over requests, and those over the rest.
	for _, step := range []func(*entry){a.recover, a.grant, a.fill} {
		for _, e := range entries {
			step(e)
		}
	}
	for _, e := range entries {
		delete(a.waiting, e.Name)
		if len(e.problems) > 0 {
			a.waiting[e.Name] = e
		}
		slices.SortFunc(e.held, func(x, y netip.Addr) int {
			return cmp.Or(slices.Index(e.Families, familyOf(x))-slices.Index(e.Families, familyOf(y)), x.Compare(y))
		})
		results = append(results, e.result())
	}
	clear(a.dirty)
	a.freed = false
	return results
}

// Waiting returns the results that have problems.
func (a *Allocator) Waiting() (results []Result) {
	for _, e := range a.waiting {
		results = append(results, e.result())
	}
	return results
}

func (e *entry) result() Result { return Result{e.Name, slices.Clone(e.held), e.problems} }

func (e *entry) holds(f Family) bool {
	return slices.ContainsFunc(e.held, func(held netip.Addr) bool { return familyOf(held) == f })
}

// eligible reports whether a Service may have an address, other Services aside.
func (a *Allocator) eligible(e *entry, address netip.Addr) bool {
	return e.Wanted && a.pool.Contains(address) && a.nodeIPs[address] == nil &&
		slices.Contains(e.Families, familyOf(address)) &&
		(len(e.Requested) == 0 || slices.Contains(e.Requested, address))
}

func (a *Allocator) take(e *entry, address netip.Addr) {
	e.held, a.owners[address] = append(e.held, address), e
	a.released = slices.DeleteFunc(a.released, func(r netip.Addr) bool { return r == address })
}

func (a *Allocator) release(e *entry, unwanted func(netip.Addr) bool) {
	e.held = slices.DeleteFunc(e.held, func(address netip.Addr) bool {
		if !unwanted(address) {
			return false
		}
		delete(a.owners, address)
		a.released = append(a.released[max(0, len(a.released)+1-maxReleased):], address)
		a.freed = true
		return true
	})
}

// recover takes over an earlier allocator's assignments.
func (a *Allocator) recover(e *entry) {
	e.problems = nil
	if len(e.held) > 0 {
		return
	}
	for _, address := range e.Status {
		if a.owners[address] == nil && a.eligible(e, address) {
			a.take(e, address)
		}
	}
}

// conflict describes the holder of an address that a Service cannot get, or
// returns "".
func (a *Allocator) conflict(e *entry, address netip.Addr) string {
	if nodes := a.nodeIPs[address]; nodes != nil {
		return "node " + nodes[0]
	}
	// The other Service is not named: it may be another tenant's.
	if a.owners[address] != nil ||
		slices.ContainsFunc(a.statusIPs[address], func(name string) bool { return name != e.Name }) {
		return "another Service"
	}
	return ""
}

// grant assigns the requested addresses that are available.
func (a *Allocator) grant(e *entry) {
	for _, address := range e.Requested {
		var why string
		switch user := a.conflict(e, address); {
		case !e.Wanted || slices.Contains(e.held, address):
			continue
		case !a.pool.Contains(address):
			why = fmt.Sprintf("is not in the address pool (%s): request another or extend the pool", a.pool)
		case !slices.Contains(e.Families, familyOf(address)):
			why = fmt.Sprintf("is %s, which is not in spec.ipFamilies: request another or change spec.ipFamilyPolicy",
				familyOf(address))
		case user != "":
			why = "is in use by " + user + ": request another or free it"
		default:
			a.take(e, address)
			continue
		}
		e.problems = append(e.problems, Problem{
			ReasonUnavailable, fmt.Sprintf("The requested address %s %s", address, why),
		})
	}
}

// fill assigns an address for each family that has none.
func (a *Allocator) fill(e *entry) {
	if !e.Wanted || e.Frozen || len(e.Requested) > 0 {
		return
	}
	for _, f := range e.Families {
		switch {
		case e.holds(f):
		case !a.pool.has(f):
			if e.Required || !slices.ContainsFunc(e.Families, a.pool.has) {
				e.problems = append(e.problems, Problem{ReasonUnavailable,
					fmt.Sprintf("The address pool (%s) has no %s addresses: add some or change spec.ipFamilies",
						a.pool, f)})
			}
		default:
			if address, ok := a.next(e, f); ok {
				a.take(e, address)
			} else {
				e.problems = append(e.problems, Problem{ReasonExhausted,
					fmt.Sprintf(
						"The address pool (%s) has no free %s address: extend it or delete a LoadBalancer Service",
						a.pool, f)})
			}
		}
	}
}

// next returns the first unused address, or else the one released longest ago.
func (a *Allocator) next(e *entry, f Family) (netip.Addr, bool) {
	recent := make(map[netip.Addr]bool, len(a.released))
	for _, address := range a.released {
		recent[address] = true
	}
	for address := range a.pool.addresses(f) {
		if !recent[address] && a.conflict(e, address) == "" {
			return address, true
		}
	}
	for _, address := range a.released {
		if familyOf(address) == f && a.conflict(e, address) == "" {
			return address, true
		}
	}
	return netip.Addr{}, false
}
