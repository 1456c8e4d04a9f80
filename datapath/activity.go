package datapath

import (
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/cilium/ebpf"
)

// activityPruneInterval is how often the entries of removed nodes are deleted.
const activityPruneInterval = time.Minute

// NodeActivity is when traffic was last exchanged with a node through the tunnel.
// Probes do not count. The values are kernel ticks, and 0 means never.
type NodeActivity struct {
	// SentTCP is the last TCP segment that needs an acknowledgment, and
	// SentOther the last packet of another protocol.
	SentTCP, SentOther uint64
	// Replied is the last packet from the node that can be a reply.
	Replied uint64
}

// ActivityReader reads the activity of the nodes that this node has sent traffic
// to; see bpf/lib/node_activity.h. It is not safe for concurrent use.
type ActivityReader struct {
	maps   *Maps
	pruned time.Time
	// The buffers are reused, because Read is called several times a second.
	keys   [512]bpfIpAddr
	values [512]bpfNodeActivity
}

// Activity returns a reader, which is valid until the datapath is closed.
func (d *Datapath) Activity() *ActivityReader { return &ActivityReader{maps: d.Maps} }

// Read calls f with the underlay address and activity of each node.
func (r *ActivityReader) Read(f func(netip.Addr, NodeActivity)) error {
	prune := time.Since(r.pruned) > activityPruneInterval
	if prune {
		r.pruned = time.Now()
	}

	var cursor ebpf.MapBatchCursor
	var errs []error
	for last := false; !last; {
		n, err := r.maps.activity.m.BatchLookup(&cursor, r.keys[:], r.values[:], nil)
		last = errors.Is(err, ebpf.ErrKeyNotExist)
		if err != nil && !last {
			return fmt.Errorf("listing map %s: %w", bpfMapNodeActivity, err)
		}
		for i, key := range r.keys[:n] {
			if prune {
				if _, known, err := r.maps.nodes.get(bpfNodeKey{Address: key}); err == nil && !known {
					errs = append(errs, r.maps.activity.del(key))
					continue
				}
			}
			v := &r.values[i]
			f(key.addr(), NodeActivity{SentTCP: v.SentTcp, SentOther: v.SentOther, Replied: v.Replied})
		}
	}
	return errors.Join(errs...)
}
