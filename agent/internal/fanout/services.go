package fanout

import (
	"context"
	"encoding/binary"
	"errors"
	"hash/fnv"
	"time"

	"causeway/observe/api"
	"causeway/observe/overview"
)

// Nearly all nodes serve nearly all Services alike. So the asking node sends a digest of each
// of its own views, and the others respond with what differs.

const (
	digestSize = 8
	// maxDigests keeps a request within the transport's limit. The views beyond it count as
	// differences, which only costs more.
	maxDigests = 16 << 10
)

// difference is how a node's views differ from those of the asking node.
type difference struct {
	// Lacks has the indexes of the digests for which it has no view.
	Lacks []int             `json:"lacks,omitempty"`
	Has   []api.ServiceView `json:"has,omitempty"`
}

// ServiceViews returns how the cluster's nodes serve the Services that a name selects, or all if
// it is empty. The caller must not change the result.
func (m *Mesh) ServiceViews(ctx context.Context, only string) (*overview.ClusterViews, error) {
	return m.serviceViews.get(ctx, only, func(ctx context.Context) (*overview.ClusterViews, time.Duration, error) {
		return m.pollServices(ctx, only)
	})
}

// digestedViews is a node's views, and the digest of each.
type digestedViews struct {
	views   []api.ServiceView
	digests []uint64
}

// ownViews returns this node's views, which the caller must not change.
func (m *Mesh) ownViews(ctx context.Context, only string) (digestedViews, error) {
	return m.ownServiceViews.get(ctx, only, func(context.Context) (digestedViews, time.Duration, error) {
		began := time.Now()
		own := digestedViews{views: m.cfg.ServiceViews(only)}
		for _, view := range own.views {
			own.digests = append(own.digests, digestOf(view))
		}
		return own, reuseOfWork(time.Since(began)), nil
	})
}

func (m *Mesh) pollServices(ctx context.Context, only string) (*overview.ClusterViews, time.Duration, error) {
	own, err := m.ownViews(ctx, only)
	if err != nil {
		return nil, 0, err
	}

	all := overview.NewClusterViews()
	self := api.OneNode(m.cfg.Self.String())
	for _, view := range own.views {
		all.Add(view, self)
	}

	sent := own.views[:min(len(own.views), maxDigests)]
	req := request{Operation: readServices, OnlyService: only}
	for _, digest := range own.digests[:len(sent)] {
		req.Digests = binary.BigEndian.AppendUint64(req.Digests, digest)
	}

	// Those that agree altogether are added at once, so that the work is not nodes times views.
	var agreeing api.SomeNodes
	sharing := make([]api.SomeNodes, len(sent))
	nodes := m.coverage()
	silent := poll(ctx, m, nodes.asked, func(Node) request { return req }, func(n Node, d difference) {
		node := api.OneNode(m.fullName(n))
		for _, view := range d.Has {
			all.Add(view, node)
		}
		if len(d.Lacks) == 0 {
			agreeing = agreeing.And(node)
			return
		}

		lacks := map[int]bool{}
		for _, i := range d.Lacks {
			lacks[i] = true
		}
		for i := range sent {
			if !lacks[i] {
				sharing[i] = sharing[i].And(node)
			}
		}
	})
	for i, view := range sent {
		all.Add(view, sharing[i].And(agreeing))
	}

	missing := nodes.older
	for _, n := range silent {
		missing = append(missing, n.Node)
	}
	all.Finish(len(nodes.asked)+len(nodes.older), missing)
	return all, reuseOfQuery(len(nodes.asked)), nil
}

func digestOf(view api.ServiceView) uint64 {
	h := fnv.New64a()
	h.Write([]byte(overview.ViewKey(view)))
	return h.Sum64()
}

// differenceFrom compares this node's views with another's digests.
func (m *Mesh) differenceFrom(ctx context.Context, only string, digests []byte) (d difference, err error) {
	if len(digests)%digestSize != 0 {
		return d, errors.New("rejected the request: its digests are malformed")
	}

	own, err := m.ownViews(ctx, only)
	if err != nil {
		return d, err
	}

	alike := make(map[uint64]bool, len(own.digests))
	for _, digest := range own.digests {
		alike[digest] = false
	}

	for i := range len(digests) / digestSize {
		digest := binary.BigEndian.Uint64(digests[i*digestSize:])
		if _, has := alike[digest]; has {
			alike[digest] = true
		} else {
			d.Lacks = append(d.Lacks, i)
		}
	}

	for i, view := range own.views {
		if !alike[own.digests[i]] {
			d.Has = append(d.Has, view)
		}
	}
	return d, nil
}
