package clustermesh

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"causeway/identity"
)

// Claims tracks which cluster owns each cluster ID and CIDR, across all
// channels. The first claim wins, and the local cluster always takes
// precedence. CIDRs are stored and returned with aliases applied. Claims is
// safe for concurrent use.
type Claims struct {
	self     identity.ClusterInfo
	mu       sync.Mutex
	clusters map[string]identity.ClusterInfo
	// real holds the clusters with their real CIDRs, without aliases.
	real    map[string]identity.ClusterInfo
	peers   map[string]addressing
	changes int
	// attached has the networks of a joined host, which take precedence over peers.
	attached []netip.Prefix
	// subnets has those of the node's interfaces, in which no peer may have a cluster IP.
	subnets []netip.Prefix
	// accepted has the real CIDRs in each peer's record.
	accepted map[string][]netip.Prefix
}

// errOverlap means that a CIDR overlaps another cluster's.
var errOverlap = errors.New("waiting for an alias")

// NewClaims returns a Claims that contains only the local cluster.
func NewClaims(self identity.ClusterInfo) *Claims {
	return &Claims{
		self: self, clusters: map[string]identity.ClusterInfo{self.Name: self},
		real: map[string]identity.ClusterInfo{}, peers: map[string]addressing{},
		accepted: map[string][]netip.Prefix{},
	}
}

// Self returns the local cluster as configured. If it is routed by address, the
// pod CIDRs are those that have been discovered.
func (c *Claims) Self() identity.ClusterInfo {
	c.mu.Lock()
	defer c.mu.Unlock()
	self := c.self
	if stored := c.clusters[self.Name]; self.ByAddress() && stored.ByAddress() {
		self.PodCIDRs = stored.PodCIDRs
	}
	return self
}

// exclusive returns the CIDRs that only the cluster uses. The pod ranges of one
// that is routed by address also contain nodes and other machines.
func exclusive(info identity.ClusterInfo) []netip.Prefix {
	if info.ByAddress() {
		return info.ServiceCIDRs
	}
	return info.Ranges()
}

// pods returns the pod CIDRs in which a claimed cluster has nothing but pods.
// That is true of all aliases, and claim omits the real CIDRs of which it is not.
func (c *Claims) pods(info identity.ClusterInfo) []netip.Prefix {
	if info.Name == c.self.Name && info.ByAddress() {
		return nil
	}
	return info.PodCIDRs
}

// SetAliases records a peer's aliases. If they would change CIDRs that the peer
// has already claimed, it does nothing and returns false: the peer's rows must
// be removed first.
func (c *Claims) SetAliases(cluster string, aliases identity.Aliases) bool {
	return c.SetAddressing(cluster, aliases, identity.RealIPs{})
}

// SetAttached replaces the host's own networks, and reports whether a peer has claimed a
// part of one.
func (c *Claims) SetAttached(networks []netip.Prefix) (hidden bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !slices.Equal(networks, c.attached) {
		c.attached = networks
		c.changes++
	}

	for name, info := range c.clusters {
		if _, _, hides := overlap(info.Ranges(), networks); hides && name != c.self.Name {
			return true
		}
	}
	return false
}

// SetAddressing is SetAliases for a peer that may have real IPs. If it has or had
// any, its Follower changes the rows in place. It also returns false if the peer's
// claims hide an attached network.
func (c *Claims) SetAddressing(
	cluster string, aliases identity.Aliases, realIPs identity.RealIPs,
) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, _, hides := overlap(c.clusters[cluster].Ranges(), c.attached); hides {
		return false
	}

	before := c.peers[cluster]
	now := addressing{aliases, realIPs}
	if now.equal(before) {
		return true
	}
	if real, held := c.real[cluster]; held && !hasRealIPs(before, now) &&
		!slices.Equal(aliases.LocalRanges(real.Ranges()), before.aliases.LocalRanges(real.Ranges())) {
		return false
	}

	c.peers[cluster] = now
	c.changes++
	return true
}

// SetAccepted limits a peer to the CIDRs in its record. One that it adds then waits until
// the record has it, with an alias. Call it after SetAddressing.
func (c *Claims) SetAccepted(cluster string, cidrs []netip.Prefix) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !slices.Equal(cidrs, c.accepted[cluster]) {
		c.accepted[cluster] = cidrs
		c.changes++
	}
}

// SetSubnets replaces the subnets of the node's interfaces, and reports whether they differ.
func (c *Claims) SetSubnets(subnets []netip.Prefix) (changed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	changed = !slices.Equal(subnets, c.subnets)
	c.subnets = subnets
	return changed
}

// Subnet returns the node's subnet that contains ip.
func (c *Claims) Subnet(ip netip.Addr) (netip.Prefix, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, p := range c.subnets {
		if p.Contains(ip) {
			return p, true
		}
	}
	return netip.Prefix{}, false
}

// addressingOf returns what SetAddressing has recorded.
func (c *Claims) addressingOf(cluster string) addressing {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.peers[cluster]
}

// Shared reports whether ip is a real IP of a peer that is routed by address. Other
// machines may have the addresses around it.
func (c *Claims) Shared(cluster string, ip netip.Addr) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return inRanges(c.peers[cluster].real.CIDRs, ip) && c.real[cluster].ByAddress()
}

// Reserved returns the peer whose [identity.RealIPs] reserve ip.
func (c *Claims) Reserved(ip netip.Addr) (cluster string, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, peer := range c.peers {
		if inRanges(peer.real.Reserved(), ip) {
			return name, true
		}
	}
	return "", false
}

// Claim reserves a cluster's ID and CIDRs, or returns an error naming the
// conflicting cluster.
func (c *Claims) Claim(info identity.ClusterInfo) error {
	_, err := c.claim(info)
	return err
}

// claim is Claim, and also returns the addressing that it has used.
func (c *Claims) claim(info identity.ClusterInfo) (addressing, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.peers[info.Name], c.claimLocked(info, c.peers[info.Name])
}

func (c *Claims) claimLocked(info identity.ClusterInfo, with addressing) error {
	if c.self.AliasesAll(info) {
		if p, missing := with.aliases.Unaliased(with.real.Aliased(info).Ranges()); missing {
			return fmt.Errorf("cluster %s: CIDR %s may contain other machines; %w",
				info.Name, p, errOverlap)
		}
	}

	// Discovered ranges may grow over a peer's alias, which is then replaced.
	discovered := info.Name == c.self.Name && info.ByAddress()
	local := with.aliases.LocalCluster(info)
	if info.ByAddress() {
		local = with.real.Aliased(local)
	}

	if a, b, ok := overlap(with.real.CIDRs, slices.Concat(c.self.KnownPodCIDRs(), c.self.ServiceCIDRs)); ok {
		return fmt.Errorf("cluster %s: CIDR %s overlaps %s of cluster %s; %w",
			info.Name, a, b, c.self.Name, errOverlap)
	}

	ranges := local.Ranges()
	for i := range ranges {
		if a, b, ok := overlap(ranges[:i], ranges[i:i+1]); ok {
			return fmt.Errorf("cluster %s: its CIDRs map to %s and %s here, which overlap; %w",
				info.Name, a, b, errOverlap)
		}
	}

	if a, b, ok := overlap(ranges, c.attached); ok && info.Name != c.self.Name {
		return fmt.Errorf("cluster %s: CIDR %s overlaps this host's network %s; %w",
			info.Name, a, b, errOverlap)
	}

	for name, other := range c.clusters {
		if name == info.Name {
			continue
		}
		if other.ID == info.ID {
			return fmt.Errorf("cluster %s: ID %d is already used by cluster %s; change the ID of one of them",
				info.Name, info.ID, name)
		}
		taken := other.Ranges()
		if info.Name != c.self.Name {
			taken = append(taken, c.peers[name].real.Reserved()...)
		}
		if a, b, ok := overlap(ranges, taken); ok && !discovered {
			return fmt.Errorf("cluster %s: CIDR %s overlaps %s of cluster %s; %w",
				info.Name, a, b, name, errOverlap)
		}
	}

	if accepted, limited := c.accepted[info.Name]; limited && !c.self.AliasesAll(info) {
		if added := (identity.RealIPs{CIDRs: accepted}).Outside(info.Ranges()); len(added) > 0 {
			return fmt.Errorf("cluster %s: CIDR %s was added after the clusters connected; %w",
				info.Name, added[0], errOverlap)
		}
	}

	c.clusters[info.Name] = local
	c.real[info.Name] = info
	c.changes++
	return nil
}

// Release removes the claims of a cluster that is no longer watched.
func (c *Claims) Release(cluster string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.real, cluster)
	delete(c.peers, cluster)
	delete(c.accepted, cluster)
	if _, ok := c.clusters[cluster]; ok {
		delete(c.clusters, cluster)
		c.changes++
	}
}

// Changes returns a counter that increases when claims change, so that a
// rejected caller knows when to retry.
func (c *Claims) Changes() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.changes
}

// Foreign returns the pod or service CIDR that contains ip, and its owner,
// considering all clusters except the given one.
func (c *Claims) Foreign(
	cluster string, ip netip.Addr,
) (other string, prefix netip.Prefix, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for name, info := range c.clusters {
		if name == cluster {
			continue
		}
		for _, ranges := range [][]netip.Prefix{c.pods(info), info.ServiceCIDRs} {
			for _, p := range ranges {
				if p.Contains(ip) {
					return name, p, true
				}
			}
		}
	}
	return "", netip.Prefix{}, false
}

// Own reports whether ip is in one of the given cluster's service CIDRs.
func (c *Claims) Own(cluster string, ip netip.Addr) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	info, ok := c.clusters[cluster]
	return ok && slices.ContainsFunc(info.ServiceCIDRs, func(p netip.Prefix) bool {
		return p.Contains(ip)
	})
}

// Ranges returns all clusters' service CIDRs, and the pod CIDRs that have nothing but pods.
func (c *Claims) Ranges() []netip.Prefix {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []netip.Prefix
	for _, info := range c.clusters {
		out = append(out, c.pods(info)...)
		out = append(out, info.ServiceCIDRs...)
	}
	return out
}

// Blackholes returns those of Ranges in which no address may take the node's own routes.
// A peer's real service CIDR is not among them: only its cluster IPs in use are taken.
func (c *Claims) Blackholes() (all []netip.Prefix) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, info := range c.clusters {
		all = append(all, c.pods(info)...)
		for _, p := range info.ServiceCIDRs {
			if _, aliased := c.peers[name].aliases.Real(p.Addr()); aliased || name == c.self.Name {
				all = append(all, p)
			}
		}
	}
	return all
}

// SharedRanges returns the CIDRs in which pods may be among other machines.
func (c *Claims) SharedRanges() []netip.Prefix {
	c.mu.Lock()
	defer c.mu.Unlock()
	var all []netip.Prefix
	if c.self.ByAddress() {
		all = slices.Clone(c.self.KnownPodCIDRs())
	}
	for _, peer := range c.peers {
		all = append(all, peer.real.Reserved()...)
	}
	return all
}

// PodRange returns the pod CIDR that contains ip, and the cluster that owns it.
func (c *Claims) PodRange(ip netip.Addr) (cluster string, prefix netip.Prefix, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, info := range c.clusters {
		for _, p := range c.pods(info) {
			if p.Contains(ip) {
				return name, p, true
			}
		}
	}
	return "", netip.Prefix{}, false
}

func overlap(a, b []netip.Prefix) (netip.Prefix, netip.Prefix, bool) {
	for _, x := range a {
		for _, y := range b {
			if x.Overlaps(y) {
				return x, y, true
			}
		}
	}
	return netip.Prefix{}, netip.Prefix{}, false
}
