package resets

import (
	"net/netip"
	"slices"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
)

// outage is a dead node. It keeps the data that identifies connections to the
// node, because Kubernetes may remove the backends, or the node, before the
// timeout.
type outage struct {
	Node  identity.NodeName `json:"node"`
	Since time.Time         `json:"since"`
	// Prefixes contain the IPs of the node's pods and backends.
	Prefixes []netip.Prefix `json:"prefixes"`
	// Direct has the timeouts of headless services' backends, which clients connect
	// to without translation.
	Direct map[netip.AddrPort]time.Duration `json:"direct,omitempty"`
	// Timeouts are the distinct timeouts of the backends' services, sorted.
	Timeouts []time.Duration `json:"timeouts"`

	// noticed is when this process learned of the outage. A backend that has sent a
	// packet since then is not dead.
	noticed time.Time
	// swept is how long the outage had lasted at the last sweep.
	swept time.Duration
	// restored is set until gossip has confirmed an outage from the file, and removed
	// once the node has left the mesh.
	restored, removed bool
	// unverified is set while this node's own probes do not confirm the outage. The
	// timeout runs, but nothing is reset.
	unverified bool
	// interrupted is set if the node has replied to a probe without recovering. The
	// outage then starts over when it is confirmed again, because connections that
	// got a packet in between would never count as silent.
	interrupted bool
}

// collect adds the node's addresses and timeouts from the tables. Its cost is
// proportional to the node's backends.
func (o *outage) collect(read statedb.ReadTxn, t *table.Tables, views *viewCache) {
	prefixes := newPrefixIndex()
	for _, p := range o.Prefixes {
		prefixes.add(p, o)
	}
	add := func(p netip.Prefix) {
		if prefixes.find(p.Addr()) == nil {
			prefixes.add(p, o)
			o.Prefixes = append(o.Prefixes, p)
		}
	}
	// These cover backends that were removed earlier, such as unready pods.
	if node, _, ok := t.Nodes.Get(read, t.Nodes.ByKey(o.Node.String())); ok {
		for _, p := range node.Object.PodCIDRs {
			add(p)
		}
	}
	for _, row := range t.AddressesOf(read, o.Node) {
		add(row.Object.Prefix)
	}

	o.Timeouts = append(o.Timeouts, lb.DefaultDeadTimeout)
	longest := map[netip.AddrPort]time.Duration{}
	headless := map[netip.AddrPort]bool{}
	for _, row := range t.TargetsAt(read, o.Node) {
		target := row.Object
		if target.Port.Protocol != l4.TCP {
			continue
		}
		add(netip.PrefixFrom(target.Address, target.Address.BitLen()))
		view := views.of(target.Port.Service)
		backend := netip.AddrPortFrom(target.Address, target.Number)
		timeout := view.DeadTimeout()
		if timeout == 0 {
			timeout = never
		} else {
			o.Timeouts = append(o.Timeouts, timeout)
		}
		// A direct connection could be for any of the backend's services.
		longest[backend] = max(longest[backend], timeout)
		if s := view.Of(target.Cluster); s != nil && s.Headless {
			headless[backend] = true
		}
	}
	for backend := range headless {
		if o.Direct == nil {
			o.Direct = map[netip.AddrPort]time.Duration{}
		}
		o.Direct[backend] = longest[backend]
	}
	slices.Sort(o.Timeouts)
	o.Timeouts = slices.Clone(slices.Compact(o.Timeouts))
}

// viewCache caches the services of one snapshot. When a cluster dies, each of its
// services is needed for many nodes.
type viewCache struct {
	read   statedb.ReadTxn
	lookup func(statedb.ReadTxn, lb.Name) lb.ServiceView
	known  map[lb.Name]lb.ServiceView
}

func (v *viewCache) of(name lb.Name) lb.ServiceView {
	view, ok := v.known[name]
	if !ok {
		view = v.lookup(v.read, name)
		v.known[name] = view
	}
	return view
}

func (r *Resets) newViewCache(read statedb.ReadTxn) *viewCache {
	return &viewCache{read: read, lookup: r.cfg.View, known: map[lb.Name]lb.ServiceView{}}
}

// never is longer than any outage.
const never time.Duration = 1<<63 - 1

// nextTimeout returns when the next timeout passes, or the zero time.
func (o *outage) nextTimeout() time.Time {
	for _, timeout := range o.Timeouts {
		if timeout > o.swept {
			return o.Since.Add(timeout)
		}
	}
	return time.Time{}
}

// prefixIndex finds the outage that an IP belongs to.
type prefixIndex struct {
	outages map[netip.Prefix]*outage
	lengths []int // sorted
}

func newPrefixIndex() *prefixIndex { return &prefixIndex{outages: map[netip.Prefix]*outage{}} }

func (x *prefixIndex) add(p netip.Prefix, o *outage) {
	// A CIDR may have passed from one dead node to another.
	if other := x.outages[p]; other == nil || o.Since.After(other.Since) {
		x.outages[p] = o
	}
	if i, found := slices.BinarySearch(x.lengths, p.Bits()); !found {
		x.lengths = slices.Insert(x.lengths, i, p.Bits())
	}
}

func (x *prefixIndex) find(a netip.Addr) *outage {
	for _, bits := range slices.Backward(x.lengths) {
		if p, err := a.Prefix(bits); err == nil && x.outages[p] != nil {
			return x.outages[p]
		}
	}
	return nil
}
