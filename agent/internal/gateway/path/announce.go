package path

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/cilium/statedb"

	"causeway/agent/api"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/routing"
	"causeway/lb"
	"causeway/tunnel"
)

const (
	// settleTime is how long a starting agent keeps the addresses that its node
	// has, because dead nodes appear alive until gossip detects them. It
	// also limits the wait for the gateway proxy before an address is taken.
	settleTime = 5 * time.Second
	settlePoll = 100 * time.Millisecond
)

// advertGaps are the delays before each gratuitous ARP or unsolicited NA. The
// later ones override a previous announcer that is slow to withdraw.
var advertGaps = []time.Duration{
	0, 250 * time.Millisecond, 500 * time.Millisecond, time.Second, 2 * time.Second, 4 * time.Second,
}

// announcer elects a node for each address, and announces this node's.
type announcer struct {
	cfg Config
	// stale is set when an input of the election may have changed.
	stale bool
	// local holds the Services whose backends are such an input.
	local   map[lb.Name]bool
	started time.Time
	// elected is nil until there has been an election with all rows.
	elected map[netip.Addr]outcome
	// held has the kernel's announcements, or is nil until they are read.
	held map[datapath.Announcement]*advert
	// yielded has the announcements that recently moved to another node.
	yielded map[datapath.Announcement]*advert

	problems      []string
	announcements []api.Announcement
}

type outcome struct {
	node   string
	rivals int
}

// advert schedules the packets for an address that this node has taken or given up.
type advert struct {
	rivals int
	sent   int
	due    time.Time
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
	if a.stale {
		a.elect(read, n)
		settling := now.Before(a.started.Add(settleTime))
		want, final := a.wanted(p, settling)
		err = a.hold(want, now)
		if a.stale = err != nil || !final; !final {
			again = now.Add(settlePoll)
		}
	}
	return earliest(again, a.advertise(now)), err
}

// adopt takes over an earlier agent's announcements.
func (a *announcer) adopt(now time.Time) error {
	all, err := a.cfg.Gateway.Announced()
	if err != nil {
		return err
	}
	a.held, a.yielded, a.started = map[datapath.Announcement]*advert{}, map[datapath.Announcement]*advert{}, now
	for _, one := range all {
		a.held[one] = &advert{sent: len(advertGaps)}
	}
	return nil
}

func (a *announcer) elect(read statedb.ReadTxn, n node) {
	a.local, a.problems, a.announcements = map[lb.Name]bool{}, nil, nil
	claims, owners := a.claims(read, n)
	elected := map[netip.Addr]outcome{}
	var members []member
	if len(claims) > 0 {
		members = a.members(read)
	}
	for _, address := range slices.SortedFunc(maps.Keys(claims), netip.Addr.Compare) {
		c := claims[address]
		if c.previous, c.known = a.elected[address].node, a.elected != nil; !c.known && a.holds(address) {
			c.previous, c.known = a.cfg.Node.Name, true
		}
		var o outcome
		o.node, o.rivals = elect(c, members)
		elected[address] = o
		a.announcements = append(a.announcements, api.Announcement{
			Address: address, For: owners[address].String(), Node: o.node,
		})
	}
	a.elected = elected
}

// claims merges the rows by address, which several Services may share.
func (a *announcer) claims(read statedb.ReadTxn, n node) (map[netip.Addr]claim, map[netip.Addr]routing.ID) {
	claims, owners := map[netip.Addr]claim{}, map[netip.Addr]routing.ID{}
	for row := range a.cfg.Tables.Announcements.All(read) {
		for _, address := range row.Object.Addresses {
			if slices.Contains(n.addresses, address) || n.isNode(address) {
				continue // Its node responds anyway.
			}
			if why := n.reject(address); why != "" {
				a.problems = append(a.problems, fmt.Sprintf("%s of %s is not announced: %s; give it another address",
					address, row.Object.ID, why))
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
	name, nodes := lb.Name{Namespace: id.Namespace, Name: id.Name}, map[string]bool{}
	a.local[name] = true
	for _, b := range a.cfg.Tables.BackendsFrom(read, a.cfg.Node.Cluster, name) {
		if !b.Terminating && b.Address.Is4() == address.Is4() && (among == nil || among[b.Node]) {
			nodes[b.Node] = true
		}
	}
	return nodes
}

func (a *announcer) members(read statedb.ReadTxn) (all []member) {
	t := a.cfg.Tables
	for row := range t.Nodes.Prefix(read, t.Nodes.ByKey(a.cfg.Node.Cluster+"/")) {
		if n := &row.Object; n.Gateways {
			m := member{name: n.NodeName(), subnets: n.Subnets, state: identity.NodeAlive}
			if liveness, _, ok := t.Liveness.Get(read, t.Liveness.ByKey(m.name.String())); ok {
				if m.draining = liveness.Object.Draining; !n.Local {
					m.state = liveness.Object.State
				}
			}
			all = append(all, m)
		}
	}
	return all
}

func (a *announcer) holds(address netip.Addr) bool {
	for one := range a.held {
		if one.Address == address {
			return true
		}
	}
	return false
}

// wanted returns this node's announcements. final is false if they differ from
// the election's result because the agent is settling.
func (a *announcer) wanted(p plan, settling bool) (want []datapath.Announcement, final bool) {
	final = true
	for address, o := range a.elected {
		take := o.node == a.cfg.Node.Name
		if settling && take != a.holds(address) && (!take || p.Virtual[address] && !a.cfg.Gateway.Listening()) {
			take, final = !take, false
		}
		if take {
			want = append(want, onLinks(address, a.cfg.Gateway.Attachment().Links)...)
		}
	}
	return want, final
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
	held, groups := map[datapath.Announcement]*advert{}, map[tunnel.LinkAddress]bool{}
	for _, one := range want {
		o, ad := a.elected[one.Address], a.held[one]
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
		if held[one] = ad; o.node == a.cfg.Node.Name {
			ad.rivals = o.rivals
		}
		if one.Address.Is6() {
			groups[tunnel.LinkAddress{Address: one.Address, Link: one.Link}] = true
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
	return earliest(nextAdvert, nextProbe)
}

// takeDue advances the schedules that are due.
func takeDue(all map[datapath.Announcement]*advert, now time.Time) (due []datapath.Announcement, next time.Time) {
	for one, ad := range all {
		if ad.sent < len(advertGaps) && !now.Before(ad.due) {
			due = append(due, one)
			if ad.sent++; ad.sent < len(advertGaps) {
				ad.due = now.Add(advertGaps[ad.sent])
			}
		}
		if ad.sent < len(advertGaps) {
			next = earliest(next, ad.due)
		}
	}
	return due, next
}
