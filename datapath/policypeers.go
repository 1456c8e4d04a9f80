package datapath

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"maps"
	"net/netip"
	"slices"

	"causeway/identity"
	"causeway/policy"
)

// classes maintains the maps from identities and addresses to the policy peers
// that they match.
//
// While pods switch rule sets, an endpoint must match the peers of both the old
// and the new sets. The writers' stays function therefore selects the peers to
// leave as they are in the kernel: those of outgoing sets, which a restarted
// agent does not know. A nil stays selects none.
type classes struct {
	v          *PolicyView
	members    map[uint64][]policy.ID
	identities map[uint32]uint64
	ranges     map[netip.Prefix]uint64
	podCIDRs   map[netip.Prefix]uint64
}

func (c *classes) read(v *PolicyView) (err error) {
	*c = classes{v: v, members: map[uint64][]policy.ID{}, ranges: map[netip.Prefix]uint64{}}
	c.identities = maps.Collect(v.peers.all(&err))
	for key, peer := range v.classes.all(&err) {
		c.members[key.Id] = append(c.members[key.Id], policy.ID(peer))
	}

	for key, class := range v.ranges.all(&err) {
		c.ranges[key.prefix()] = class
	}

	c.podCIDRs = map[netip.Prefix]uint64{}
	for key, class := range v.podCIDRs.all(&err) {
		c.podCIDRs[key.prefix()] = class
	}
	return err
}

// class returns the ID of the class that holds peers and the members of the
// former class that stay. It writes the class if necessary.
func (c *classes) class(
	peers []policy.ID, former uint64, stays func(policy.ID) bool,
) (uint64, error) {
	for _, id := range c.members[former] {
		if stays != nil && stays(id) {
			peers = append(peers, id)
		}
	}

	if len(peers) == 0 {
		return 0, nil
	}

	slices.Sort(peers)
	if slices.Equal(peers, c.members[former]) {
		return former, nil
	}

	var all []byte
	for _, id := range peers {
		all = binary.BigEndian.AppendUint64(all, uint64(id))
	}

	sum := sha256.Sum256(all)
	class := binary.BigEndian.Uint64(sum[:]) | 1
	for i := len(c.members[class]); i < len(peers); i++ {
		if err := c.v.classes.write(judgeClassKey{Id: class, Index: uint64(i)}, uint64(peers[i])); err != nil {
			return 0, err
		}
		c.members[class] = peers[:i+1]
	}
	return class, nil
}

// PutIdentity sets the peers that an identity matches. Identities that are not
// in the map, including those that do not fit, are treated as identity.Unknown.
func (c *classes) PutIdentity(
	n identity.Number, peers []policy.ID, stays func(policy.ID) bool,
) error {
	former, had := c.identities[uint32(n)]
	class, err := c.class(peers, former, stays)
	if err == nil && (!had || class != former) {
		err = c.v.peers.write(uint32(n), class)
	}
	switch {
	case err == nil:
		c.identities[uint32(n)] = class
	case !n.Reserved():
		err = errors.Join(err, c.deleteIdentity(uint32(n)))
	}
	return err
}

// AddPeers adds peers to the identities in the map for which to returns true.
func (c *classes) AddPeers(peers []policy.ID, to func(identity.Number) bool) (err error) {
	peers = slices.Sorted(slices.Values(peers))
	stays := func(id policy.ID) bool { _, added := slices.BinarySearch(peers, id); return !added }
	for n := range c.identities {
		if to(identity.Number(n)) {
			err = cmp.Or(err, c.PutIdentity(identity.Number(n), slices.Clone(peers), stays))
		}
	}
	return err
}

// PruneIdentities removes the identities for which gone returns true.
func (c *classes) PruneIdentities(gone func(identity.Number) bool) (err error) {
	for n := range c.identities {
		if gone(identity.Number(n)) {
			err = errors.Join(err, c.deleteIdentity(n))
		}
	}
	return err
}

func (c *classes) deleteIdentity(n uint32) error {
	delete(c.identities, n)
	return c.v.peers.del(n)
}

// PutRanges writes the mapping from CIDRs to the peers of index that they match.
func (c *classes) PutRanges(index *policy.Index, stays func(policy.ID) bool) error {
	needed := map[netip.Prefix]bool{}
	for prefix := range c.ranges {
		needed[prefix] = stays != nil
	}

	for _, prefix := range index.Prefixes() {
		needed[prefix] = true
	}

	for prefix, is := range needed {
		if is {
			if err := c.putRange(prefix, index.At(prefix), stays); err != nil {
				return err
			}
		}
	}

	for prefix, is := range needed {
		if !is {
			if err := c.v.ranges.del(toPrefixKey(prefix)); err != nil {
				return err
			}
			delete(c.ranges, prefix)
		}
	}
	return nil
}

func (c *classes) putRange(
	prefix netip.Prefix, peers []policy.ID, stays func(policy.ID) bool,
) (err error) {
	former, had := c.ranges[prefix]
	if !had { // Its addresses matched the longest enclosing prefix until now.
		if former, _, err = c.v.ranges.get(toPrefixKey(prefix)); err != nil {
			return err
		}
	}

	class, err := c.class(peers, former, stays)
	if err != nil || (had && class == former) {
		return err
	}
	if err := c.v.ranges.write(toPrefixKey(prefix), class); err != nil {
		return err
	}
	c.ranges[prefix] = class
	return nil
}

// PodCIDRs returns the pod CIDRs that match any peer. It may be called without Open.
func (c *classes) PodCIDRs() []netip.Prefix { return slices.Collect(maps.Keys(c.podCIDRs)) }

// PutPodCIDRs writes, for the pod CIDRs of all nodes, the peers of index that
// contain each. They match the pods that connect through their node's proxy.
func (c *classes) PutPodCIDRs(
	index *policy.Index, cidrs []netip.Prefix, stays func(policy.ID) bool,
) error {
	unused := maps.Clone(c.podCIDRs)
	for _, cidr := range cidrs {
		class, err := c.class(index.Containing(cidr), c.podCIDRs[cidr], stays)
		if err != nil {
			return err
		}
		if class == 0 {
			continue
		}
		delete(unused, cidr)
		if class == c.podCIDRs[cidr] {
			continue
		}
		if err := c.v.podCIDRs.write(toPrefixKey(cidr), class); err != nil {
			return err
		}
		c.podCIDRs[cidr] = class
	}

	for cidr := range unused {
		if err := c.v.podCIDRs.del(toPrefixKey(cidr)); err != nil {
			return err
		}
		delete(c.podCIDRs, cidr)
	}
	return nil
}

func (c *classes) prune() error {
	unused := maps.Clone(c.members)
	for _, class := range c.identities {
		delete(unused, class)
	}

	for _, class := range c.ranges {
		delete(unused, class)
	}

	for _, class := range c.podCIDRs {
		delete(unused, class)
	}

	for class, members := range unused {
		// Delete from the end, so that a crash leaves a prefix that class can
		// complete.
		for i := range slices.Backward(members) {
			if err := c.v.classes.del(judgeClassKey{Id: class, Index: uint64(i)}); err != nil {
				return err
			}
			c.members[class] = members[:i]
		}
		delete(c.members, class)
	}
	return nil
}
