package links

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/internal/wait"
)

// Within the cluster, the path to one node is measured in each round, so the cost does not
// grow with the cluster. As for a peer, the narrowest path limits the packets to all nodes.
// Its cause is usually shared, and the others' turns may be far off.
const ownMTUInterval = 3 * time.Second

// CheckMTU returns the size of the largest pod packets that this node sends to
// another, and the largest size that arrives. path is smaller only for a black
// hole, and 0 if that is below the minimum MTU. Both are 0 without a result.
func (ls *Links) CheckMTU(ctx context.Context, node identity.Node) (mtu, path int) {
	mtu = ls.fullMTU(node)
	if limit := ls.limitTo(node.Cluster); limit > 0 {
		mtu = min(mtu, limit)
	}

	p := ls.proberFor(node, minSweepTimeout)
	p.ends = datapath.EchoEnds{} // Fragments are no black hole.
	path, err := p.check(ctx, mtu)
	if err != nil {
		return 0, 0
	}
	return mtu, path
}

// limitTo returns the size to which packets to a cluster are limited, or 0.
func (ls *Links) limitTo(cluster string) int {
	if l := ls.get(cluster); l != nil {
		return l.snapshot().limit
	}
	if cluster == ls.cfg.Self.Cluster {
		return int(ls.ownLimit.Load())
	}
	return 0
}

// check is search for a path that probably carries the full size.
func (p mtuProber) check(ctx context.Context, full int) (int, error) {
	delivered, err := p.delivers(ctx, full)
	if delivered {
		return full, nil
	}
	if err != nil {
		return 0, err
	}
	return p.search(ctx, full)
}

// watchMTU measures the paths in turn, and adapts to them, until ctx is done.
func (o *Own) watchMTU(ctx context.Context) {
	var turns []identity.NodeName
	for wait.Sleep(ctx, ownMTUInterval) {
		if len(turns) == 0 {
			turns = o.shuffledNodes()
		}
		if len(turns) > 0 {
			o.measure(ctx, turns[0])
			turns = turns[1:]
		}

		// The limit is raised as soon as the paths that need it have widened.
		for name, mtu := o.narrowest(); mtu > 0 && o.measure(ctx, name); {
			name, mtu = o.narrowest()
		}
	}
}

// shuffledNodes returns the other live nodes in an order that differs among nodes.
func (o *Own) shuffledNodes() (names []identity.NodeName) {
	for _, n := range o.Alive() {
		if n.NodeName() != o.Links.cfg.Self && n.PodSide().IsValid() {
			names = append(names, n.NodeName())
		}
	}
	rand.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	return names
}

// measure updates what is known of the path to a node, and reports whether that is no
// longer narrow. A measurement without a result changes nothing.
func (o *Own) measure(ctx context.Context, name identity.NodeName) (widened bool) {
	tables := o.Links.cfg.Tables
	row, _, exists := tables.Nodes.Get(tables.DB.ReadTxn(), tables.Nodes.ByKey(name.String()))
	if !exists {
		o.setNarrow(name, 0, false)
		return true
	}
	if o.Links.unreachable(name) {
		return false
	}

	o.mu.Lock()
	before, wasNarrow := o.narrow[name]
	o.mu.Unlock()

	node := row.Object
	full := o.Links.fullMTU(row.Object)
	p := o.Links.proberFor(node, minSweepTimeout)
	if wasNarrow {
		o.Links.unlearn(node)
		if before < full && p.endsAt(ctx, before) {
			return false
		}
	}

	mtu, err := p.check(ctx, full)
	if err != nil || (wasNarrow && mtu > before && !o.Links.confirmSize(ctx, node, mtu)) {
		return false
	}
	o.setNarrow(name, mtu, mtu < full)
	return mtu == full
}

// endsAt reports whether a search's result still holds, which takes far fewer echoes.
func (p mtuProber) endsAt(ctx context.Context, mtu int) bool {
	if larger, _ := p.delivers(ctx, max(mtu+1, minMTU)); larger {
		return false
	}
	if mtu == 0 {
		return true
	}

	delivered, err := p.delivers(ctx, mtu)
	return delivered || err != nil
}

// setNarrow records a path's MTU or forgets it, and updates the cluster's limit.
func (o *Own) setNarrow(name identity.NodeName, mtu int, narrow bool) {
	o.mu.Lock()
	if o.narrow == nil {
		o.narrow = map[identity.NodeName]int{}
	}
	delete(o.narrow, name)
	if narrow {
		o.narrow[name] = mtu
	}
	o.mu.Unlock()

	_, limit := o.narrowest()
	before := o.Links.ownLimit.Swap(int32(limit))
	if int(before) != limit {
		o.Links.notifyMTU(o.Cluster, limit)
	}
}

// narrowest returns the path that limits the cluster's packets. mtu is 0 if none does.
func (o *Own) narrowest() (node identity.NodeName, mtu int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for name, size := range o.narrow {
		narrower := mtu == 0 || size < mtu || (size == mtu && name.String() < node.String())
		if size > 0 && narrower {
			node = name
			mtu = size
		}
	}
	return node, mtu
}

// Narrowed describes the limit for packets within the cluster, if there is one. By its code,
// troubleshoot tells it from the limits of peers.
func (o *Own) Narrowed() problem.List {
	node, mtu := o.narrowest()
	if mtu == 0 {
		return nil
	}
	return problem.List{problem.New(problem.PathMTU,
		"the MTU within this cluster is reduced to %d bytes because the path to %s drops or "+
			"fragments larger packets", mtu, node).
		WithCode(problem.CodeOwnCluster).
		Degrading()}
}

// tooNarrow describes the paths to live nodes that no MTU fits.
func (o *Own) tooNarrow(alive []identity.Node) (list problem.List) {
	o.mu.Lock()
	narrow := maps.Clone(o.narrow)
	o.mu.Unlock()

	for name, mtu := range narrow {
		if mtu == 0 && slices.ContainsFunc(alive, func(n identity.Node) bool { return n.NodeName() == name }) {
			list = append(list, problem.New(problem.Blocked,
				"data path: even packets of %d bytes to %s are dropped or fragmented, while smaller ones "+
					"get through", minMTU, name).
				Advise("raise the MTU of the network between the nodes").
				About(problem.Node, name))
		}
	}
	return list
}
