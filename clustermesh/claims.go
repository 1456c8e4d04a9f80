package clustermesh

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"causeway/identity"
)

// Claims knows which cluster holds which ID and pod ranges, over all channels: the first to claim
// holds, and this agent's own cluster always was first. Ranges are held, and told, by
// their local names. Safe for concurrent use.
type Claims struct {
	self     identity.ClusterInfo
	mu       sync.Mutex
	clusters map[string]identity.ClusterInfo
	// real are the clusters as they call their ranges.
	real    map[string]identity.ClusterInfo
	aliases map[string]identity.Aliases
	changes int
}

// errOverlap says that a range is another cluster's too.
var errOverlap = errors.New("it waits for a local name")

// NewClaims returns claims that this agent's own cluster holds.
func NewClaims(self identity.ClusterInfo) *Claims {
	return &Claims{
		self: self, clusters: map[string]identity.ClusterInfo{self.Name: self},
		real: map[string]identity.ClusterInfo{}, aliases: map[string]identity.Aliases{},
	}
}

// Self returns this agent's own cluster, as it is configured.
func (c *Claims) Self() identity.ClusterInfo { return c.self }

// SetAliases notes the local names of a peer's ranges. If that would rename what the
// peer holds, it does nothing and returns false: its rows have to go first.
func (c *Claims) SetAliases(cluster string, aliases identity.Aliases) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if slices.Equal(c.aliases[cluster], aliases) {
		return true
	}
	if real, held := c.real[cluster]; held && !slices.Equal(aliases.LocalRanges(real.Ranges()), c.clusters[cluster].Ranges()) {
		return false
	}
	c.aliases[cluster] = aliases
	c.changes++
	return true
}

// aliasesOf returns what SetAliases has noted.
func (c *Claims) aliasesOf(cluster string) identity.Aliases {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.aliases[cluster]
}

// Claim lets a cluster have what it announces, or says which other cluster has it already. If only one of the two encrypts what goes between clusters, and
// the other can't follow it, the cluster gets nothing: the one would send in the clear what the other wants encrypted.
func (c *Claims) Claim(info identity.ClusterInfo) error {
	if ours, theirs := c.self.EncryptionMode(), info.EncryptionMode(); info.Name != c.self.Name && !c.self.Agrees(info) {
		return fmt.Errorf("cluster %s: its encryption.mode is %s and that of cluster %s is %s; give both all or inter-cluster, or both off", info.Name, theirs, c.self.Name, ours)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	local := c.aliases[info.Name].LocalCluster(info)
	ranges := local.Ranges()
	for i := range ranges {
		if a, b, ok := overlap(ranges[:i], ranges[i:i+1]); ok {
			return fmt.Errorf("cluster %s: its ranges are called %s and %s here, which overlap; %w", info.Name, a, b, errOverlap)
		}
	}
	for name, other := range c.clusters {
		if name == info.Name {
			continue
		}
		if other.ID == info.ID {
			return fmt.Errorf("cluster %s: ID %d is cluster %s's; give one of them another ID", info.Name, info.ID, name)
		}
		if a, b, ok := overlap(ranges, other.Ranges()); ok {
			return fmt.Errorf("cluster %s: range %s overlaps %s of cluster %s; %w", info.Name, a, b, name, errOverlap)
		}
	}
	c.clusters[info.Name], c.real[info.Name] = local, info
	c.changes++
	return nil
}

// Release gives up what a cluster holds that is followed no more.
func (c *Claims) Release(cluster string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.real, cluster)
	delete(c.aliases, cluster)
	if _, ok := c.clusters[cluster]; ok {
		delete(c.clusters, cluster)
		c.changes++
	}
}

// Changes counts what was claimed and released, so that who was refused knows when it is worth asking again.
func (c *Claims) Changes() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.changes
}

// Foreign returns the pod or service range of another cluster that holds an address, and whose it is.
func (c *Claims) Foreign(cluster string, ip netip.Addr) (other string, prefix netip.Prefix, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, info := range c.clusters {
		if name == cluster {
			continue
		}
		for _, p := range info.Ranges() {
			if p.Contains(ip) {
				return name, p, true
			}
		}
	}
	return "", netip.Prefix{}, false
}

// Own tells whether an address lies in the cluster's own service range.
func (c *Claims) Own(cluster string, ip netip.Addr) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	info, ok := c.clusters[cluster]
	return ok && slices.ContainsFunc(info.ServiceCIDRs, func(p netip.Prefix) bool { return p.Contains(ip) })
}

// Ranges returns every pod and service range that any cluster announces: addresses there are of the
// mesh, and of nobody else.
func (c *Claims) Ranges() []netip.Prefix {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []netip.Prefix
	for _, info := range c.clusters {
		out = append(out, info.PodCIDRs...)
		out = append(out, info.ServiceCIDRs...)
	}
	return out
}

// PodRange returns the pod range that holds an address, and whose it is.
func (c *Claims) PodRange(ip netip.Addr) (cluster string, prefix netip.Prefix, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, info := range c.clusters {
		for _, p := range info.PodCIDRs {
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
