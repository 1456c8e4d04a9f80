package conntrack

import (
	"hash/maphash"
	"net/netip"
	"slices"
)

// A Client is a source's use of one destination's ports or, if To is zero, of the
// whole table.
type Client struct {
	Source netip.Addr
	To     Destination
}

// count has all entries, and those of them that are not finished.
type count struct{ all, active int }

func (c count) plus(active bool) count {
	c.all++
	if active {
		c.active++
	}
	return c
}

// Census counts entries by source and by destination.
type Census struct {
	// Entries and Ports are the capacities of the table and of each destination.
	Entries, Ports int
	// Pods has the CIDRs of the sources that have a share.
	Pods     []netip.Prefix
	Timeouts Timeouts

	totals  map[Destination]count // The zero key is the table.
	clients map[Client]count
	seen    []uint8
	seed    maphash.Seed
}

// Add counts an entry.
func (c *Census) Add(e Entry) {
	if c.totals == nil {
		c.totals = map[Destination]count{}
		c.clients = map[Client]count{}
		c.seen = make([]uint8, 1<<18)
		c.seed = maphash.MakeSeed()
	}
	active := !c.Timeouts.Finished(e)
	pod := c.isPod(e.Source)
	c.totals[Destination{}] = c.totals[Destination{}].plus(active)
	if client := (Client{Source: e.Source}); pod || c.isFrequent(client) {
		c.clients[client] = c.clients[client].plus(active)
	}
	if client := (Client{e.Source, e.To}); pod && e.Masqueraded() && c.isFrequent(Client{To: e.To}) {
		c.totals[e.To] = c.totals[e.To].plus(active)
		c.clients[client] = c.clients[client].plus(active)
	}
}

// isFrequent skips the first few entries of each key, so that a port scan or a
// flood from forged sources does not fill the maps.
func (c *Census) isFrequent(key Client) bool {
	seen := &c.seen[maphash.Comparable(c.seed, key)%uint64(len(c.seen))]
	if int(*seen) < c.Ports/1024 {
		*seen++
		return false
	}
	return true
}

func (c *Census) isPod(ip netip.Addr) bool {
	return slices.ContainsFunc(c.Pods, func(p netip.Prefix) bool { return p.Contains(ip) })
}

func (c *Census) capacity(of Destination) int {
	if of == (Destination{}) {
		return c.Entries
	}
	return c.Ports
}

// overShare limits a client to twice what is free: two thirds if it is alone. A
// small client is never the cause of a shortage.
func overShare(held, used, capacity int) bool { return held >= max(2*(capacity-used), capacity/16) }

// OverShare returns the pods whose active connections exceed their share, the
// largest first.
func (c *Census) OverShare() (all []Client) {
	for client, n := range c.clients {
		if c.isPod(client.Source) && overShare(n.active, c.totals[client.To].active, c.capacity(client.To)) {
			all = append(all, client)
		}
	}
	slices.SortFunc(all, func(a, b Client) int { return c.clients[b].active - c.clients[a].active })
	return all
}

// Wasteful returns the pods that exceed their share with many finished entries.
func (c *Census) Wasteful() map[Client]bool {
	all := map[Client]bool{}
	for client, n := range c.clients {
		capacity := c.capacity(client.To)
		if c.isPod(client.Source) && n.all-n.active > capacity/32 &&
			overShare(n.all, c.totals[client.To].all, capacity) {
			all[client] = true
		}
	}
	return all
}

// Busiest returns the destination with the most active entries and their number,
// and the most entries of any kind that a destination has.
func (c *Census) Busiest() (to Destination, all, active int) {
	for d, n := range c.totals {
		if d == (Destination{}) {
			continue
		}
		if n.active > active || (n.active == active && n.all > all) {
			to = d
			active = n.active
		}
		all = max(all, n.all)
	}
	return to, all, active
}

// Heaviest returns the source with the most entries for a destination, or in the
// table if that is zero.
func (c *Census) Heaviest(to Destination) (source netip.Addr, all, active int) {
	for client, n := range c.clients {
		if client.To == to && n.all > all {
			source = client.Source
			all = n.all
			active = n.active
		}
	}
	return source, all, active
}

// Headroom returns by how many entries the table may grow before another census
// is needed.
func (c *Census) Headroom() int {
	_, ports, _ := c.Busiest()
	return min(max(c.Ports*2/3-ports, c.Ports/32), max(c.Entries*2/3-c.totals[Destination{}].all, c.Entries/32))
}
