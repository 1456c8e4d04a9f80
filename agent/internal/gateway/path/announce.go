package path

import (
	"cmp"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/gossip"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/lb/routing/served"
	"causeway/observe/api"
	"causeway/tunnel/host"
)

const (
	// settleTime is how long a starting agent keeps the addresses that its node
	// has, because dead nodes appear alive until gossip detects them.
	settleTime = 5 * time.Second
	// favoriteWait is how long an address without an announcer waits for its first
	// choice. All nodes start their proxies for a cluster's first Gateway, and a
	// move soon afterwards would reset connections.
	favoriteWait = 2 * time.Second
	// vacancyTime is how long an address must have no announcer to be reported.
	vacancyTime = 5 * time.Second
)

// advertGaps are the delays before each gratuitous ARP or unsolicited NA. The
// later ones override a previous announcer that is slow to withdraw.
var advertGaps = []time.Duration{
	0, 250 * time.Millisecond, 500 * time.Millisecond, time.Second, 2 * time.Second, 4 * time.Second,
}

// announcer elects a node for each address, and announces this node's.
type announcer struct {
	cfg      Config
	election Election
	// stale is set when an input of the election may have changed.
	stale bool
	// due is when the election must be repeated anyway, or zero.
	due time.Time
	// own is this node's readiness.
	own gossip.Readiness
	// local holds the Services whose backends are such an input.
	local   map[lb.Name]bool
	started time.Time
	// elected is nil until there has been an election with all rows.
	elected map[netip.Addr]outcome
	// held has the kernel's announcements, or is nil until they are read.
	held map[datapath.Announcement]*advert
	// yielded has the announcements that recently moved to another node.
	yielded map[datapath.Announcement]*advert

	problems      problem.List
	announcements []api.Announcement
	report        served.Report
}

type outcome struct {
	node   string
	rivals int
	// since is when the address last gained or lost an announcer. It is zero if it
	// has had one since the first election.
	since time.Time
	// isFallback is true if the first choice is another node, which is not ready.
	isFallback bool
}

// advert schedules the packets for an address that this node has taken or given up.
type advert struct {
	adopted bool // an earlier agent took the address
	rivals  int
	sent    int
	due     time.Time
}

// step returns when it must run again, or the zero time.
func (a *announcer) step(
	read statedb.ReadTxn, p plan, n node, complete bool, now time.Time,
) (again time.Time, err error) {
	// Rows that were complete once stay in the table while etcd is restored.
	if !complete && a.held == nil {
		a.stale = false
		return again, nil // The kernel continues as before.
	}
	if a.held == nil {
		if err := a.adopt(now); err != nil {
			return again, err
		}
	}
	if a.stale || (!a.due.IsZero() && !now.Before(a.due)) {
		a.due = time.Time{}
		settling := a.waitUntil(a.started.Add(settleTime), now)
		a.elect(read, p, n, settling, now)
		err = a.hold(a.wanted(p, settling, now), now)
		a.stale = err != nil
		for address := range a.heldAddresses() {
			if err == nil && p.Virtual[address] {
				a.report.Served = append(a.report.Served, address)
			}
		}
	}
	return wait.Earliest(a.due, a.advertise(now)), err
}

// waitUntil reports whether t is still to come, and if so schedules an election.
func (a *announcer) waitUntil(t, now time.Time) bool {
	if !now.Before(t) {
		return false
	}
	a.due = wait.Earliest(a.due, t)
	return true
}

// adopt takes over an earlier agent's announcements.
func (a *announcer) adopt(now time.Time) error {
	all, err := a.cfg.Gateway.Announced()
	if err != nil {
		return err
	}
	a.held, a.yielded, a.started = map[datapath.Announcement]*advert{}, map[datapath.Announcement]*advert{}, now
	for _, one := range all {
		a.held[one] = &advert{adopted: true, sent: len(advertGaps)}
	}
	return nil
}

func (a *announcer) elect(read statedb.ReadTxn, p plan, n node, settling bool, now time.Time) {
	a.local = map[lb.Name]bool{}
	a.problems = nil
	a.announcements = nil
	a.report = served.Report{}
	claims, owners := a.claims(read, n)
	elected := map[netip.Addr]outcome{}
	held := a.heldAddresses()
	var members []member
	if len(claims) > 0 {
		members = a.members(read, settling)
	}
	for _, address := range slices.SortedFunc(maps.Keys(claims), netip.Addr.Compare) {
		c := claims[address]
		c.previous = a.elected[address].node
		c.known = a.elected != nil
		if held[address] != nil {
			c.previous = a.cfg.Node.Name
			c.known = true
		}
		c.proxied = p.proxied[address]
		o := a.decide(c, members, now)
		elected[address] = o
		vacant := o.node == "" && !a.waitUntil(o.since.Add(vacancyTime), now)
		if vacant && o.isFallback {
			a.problems = append(a.problems, problem.New(problem.Gateway,
				"%s of %s is not announced, because no node is ready to serve it", address, owners[address]).
				Advise("check the status and the links of the cluster's nodes").
				About(problem.Object, owners[address]))
		}
		switch {
		case !p.Virtual[address]:
		case vacant:
			a.report.Unserved = append(a.report.Unserved, address)
		default:
			a.report.Others = append(a.report.Others, address)
		}
		a.announcements = append(a.announcements, api.Announcement{
			Address: address, For: owners[address].String(), Node: o.node,
		})
	}
	a.elected = elected
}

// decide elects an announcer, and compares the result with the last one.
func (a *announcer) decide(c claim, members []member, now time.Time) (o outcome) {
	last, had := a.elected[c.address]
	o.node, o.rivals = elect(c, members)
	// Only these two cases need the second election.
	if o.node == "" || o.node == a.cfg.Node.Name {
		o.isFallback = favorite(c, members) != o.node
	}
	o.since = last.since
	if (had && (last.node == "") != (o.node == "")) || (!had && o.node == "") {
		o.since = now
	}
	return o
}

// claims merges the rows by address, which several Services may share.
func (a *announcer) claims(read statedb.ReadTxn, n node) (map[netip.Addr]claim, map[netip.Addr]routing.ID) {
	claims := map[netip.Addr]claim{}
	owners := map[netip.Addr]routing.ID{}
	for row := range a.cfg.Tables.Announcements.All(read) {
		for _, address := range row.Object.Addresses {
			if slices.Contains(n.addresses, address) || n.isNode(address) {
				continue // Its node responds anyway.
			}
			if why := n.reject(address); why != "" {
				a.problems = append(a.problems, problem.New(problem.Gateway,
					"%s of %s is not announced: %s", address, row.Object.ID, why).
					Advise("give it another address").
					About(problem.Object, row.Object.ID))
				continue
			}
			c := claim{address: address, only: claims[address].only}
			if row.Object.Local {
				c.only = a.withBackends(read, row.Object.ID, address, c.only)
			}
			claims[address], owners[address] = c, cmp.Or(owners[address], row.Object.ID)
		}
	}
	return claims, owners
}

// withBackends returns the nodes that have a ready backend of a Service and,
// unless among is nil, are in among.
func (a *announcer) withBackends(
	read statedb.ReadTxn, id routing.ID, address netip.Addr, among map[string]bool,
) map[string]bool {
	name := lb.Name{Namespace: id.Namespace, Name: id.Name}
	nodes := map[string]bool{}
	a.local[name] = true
	for _, b := range a.cfg.Tables.BackendsFrom(read, a.cfg.Node.Cluster, name) {
		if !b.Terminating && b.Address.Is4() == address.Is4() && (among == nil || among[b.Node]) {
			nodes[b.Node] = true
		}
	}
	return nodes
}

func (a *announcer) members(read statedb.ReadTxn, settling bool) (all []member) {
	t := a.cfg.Tables
	reported := a.election.Readinesses()
	// A node that gossip does not know yet takes nothing, unless this agent is the
	// one that is new.
	unknown := &gossip.Readiness{Services: gossip.ReadyToKeep, Gateways: gossip.ReadyToKeep}
	if settling {
		unknown.Services = gossip.ReadyToServe
		unknown.Gateways = gossip.ReadyToServe
	}
	for row := range t.Nodes.Prefix(read, t.Nodes.ByKey(a.cfg.Node.Cluster+"/")) {
		n := &row.Object
		m := member{name: n.NodeName(), subnets: n.Subnets, state: identity.NodeAlive}
		if liveness, _, ok := t.Liveness.Get(read, t.Liveness.ByKey(m.name.String())); ok {
			m.draining = liveness.Object.Draining
			if !n.Local {
				m.state = liveness.Object.State
			}
		}

		m.readiness = cmp.Or(reported[n.Name], unknown)
		if n.Local {
			m.readiness = &a.own
		}
		all = append(all, m)
	}
	return all
}

// heldAddresses returns one of the announcements of each address that this node has.
func (a *announcer) heldAddresses() map[netip.Addr]*advert {
	all := map[netip.Addr]*advert{}
	for one, ad := range a.held {
		all[one.Address] = ad
	}
	return all
}

// wanted returns this node's announcements.
func (a *announcer) wanted(p plan, settling bool, now time.Time) (want []datapath.Announcement) {
	all := a.heldAddresses()
	for address, o := range a.elected {
		held := all[address]
		take := o.node == a.cfg.Node.Name
		if take && held == nil && o.isFallback {
			take = !a.waitUntil(o.since.Add(favoriteWait), now)
		}
		ready := !p.proxied[address] || a.own.Gateways != gossip.NotReady
		if take || (settling && held != nil && held.adopted && ready) {
			want = append(want, onLinks(address, a.cfg.Gateway.Attachment().Links)...)
		}
	}
	return want
}

// onLinks announces an address on the links of its subnet, or else on all.
func onLinks(address netip.Addr, links []datapath.Link) (all []datapath.Announcement) {
	onSubnet := func(l datapath.Link) bool { return contains(l.Subnets, address) }
	anywhere := !slices.ContainsFunc(links, onSubnet)
	for _, l := range links {
		if l.Running && (anywhere || onSubnet(l)) {
			all = append(all, datapath.Announcement{Address: address, Link: l.Index, MAC: l.MAC})
		}
	}
	return all
}

// hold writes the announcements to the kernel and schedules advertisements.
func (a *announcer) hold(want []datapath.Announcement, now time.Time) error {
	held := map[datapath.Announcement]*advert{}
	groups := map[host.LinkAddress]bool{}
	for _, one := range want {
		o := a.elected[one.Address]
		ad := a.held[one]
		switch {
		case ad == nil:
			ad = &advert{due: now}
			delete(a.yielded, one)
			a.cfg.Log.Info("announcing a load balancer address", "address", one.Address, "interface", one.Link)
		case o.node == a.cfg.Node.Name && o.rivals > ad.rivals && ad.sent >= 2:
			// A node is back, and may have announced it too. The delay lets
			// this node find out whether it must withdraw.
			ad.sent, ad.due = 2, now.Add(advertGaps[2])
		}
		held[one] = ad
		if o.node == a.cfg.Node.Name {
			ad.rivals = o.rivals
		}
		if one.Address.Is6() {
			groups[host.LinkAddress{Address: one.Address, Link: one.Link}] = true
		}
	}
	for one := range a.held {
		if node := a.elected[one.Address].node; held[one] == nil && node != "" && node != a.cfg.Node.Name {
			a.yielded[one] = &advert{due: now}
		}
	}
	a.held = held
	return errors.Join(a.cfg.Gateway.Announce(want), a.cfg.Solicited.Set(groups))
}

// advertise sends the packets that are due, and returns when the next is.
func (a *announcer) advertise(now time.Time) time.Time {
	adverts, nextAdvert := takeDue(a.held, now)
	probes, nextProbe := takeDue(a.yielded, now)
	maps.DeleteFunc(a.yielded, func(_ datapath.Announcement, ad *advert) bool { return ad.sent == len(advertGaps) })
	if err := errors.Join(a.cfg.Gateway.Advertise(adverts), a.cfg.Gateway.Probe(probes)); err != nil {
		a.cfg.Log.Warn("neighbors may keep a previous announcer's MAC until their cache expires", "error", err)
	}
	return wait.Earliest(nextAdvert, nextProbe)
}

// takeDue advances the schedules that are due.
func takeDue(all map[datapath.Announcement]*advert, now time.Time) (due []datapath.Announcement, next time.Time) {
	for one, ad := range all {
		if ad.sent < len(advertGaps) && !now.Before(ad.due) {
			due = append(due, one)
			ad.sent++
			if ad.sent < len(advertGaps) {
				ad.due = now.Add(advertGaps[ad.sent])
			}
		}
		if ad.sent < len(advertGaps) {
			next = wait.Earliest(next, ad.due)
		}
	}
	return due, next
}
