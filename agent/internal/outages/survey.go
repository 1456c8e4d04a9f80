package outages

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/identity"
	"causeway/internal/wait"
	"causeway/observe/api"
)

const (
	// A live check probes up to sampleSize nodes that were reachable so far, and as
	// many that were not. concurrency is the number of nodes probed at a time.
	sampleSize  = 256
	concurrency = 256
	// A node gets up to attempts probes. With 5% loss in each direction, all of them
	// are lost for one node in 10^8. probeTimeout covers a WireGuard handshake and
	// the probe at the longest supported RTT.
	attempts        = 8
	attemptInterval = 100 * time.Millisecond
	probeTimeout    = 2 * time.Second
	// reportTime is reserved before a check's deadline, to return the result.
	reportTime = 300 * time.Millisecond
)

const outOfTime = "the earlier checks were slow: try again"

// candidate is a node for a live check.
type candidate struct {
	node identity.Node
	// lost is set if the node does not respond. Until it is probed, that is the
	// verdict of the background probes.
	lost        bool
	probed      bool
	hasBackends bool
}

// CheckCluster probes a cluster's nodes now, except those that gossip reports as
// down. The cause is empty if all respond.
func (m *Monitor) CheckCluster(ctx context.Context, cluster string) (detail, cause string) {
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-reportTime))
		defer cancel()
	}
	all, down := m.candidates(cluster)
	var probes errgroup.Group
	probes.SetLimit(concurrency)
	for _, c := range sample(all) {
		probes.Go(func() error {
			if responds := m.responds(ctx, c.node); responds || ctx.Err() == nil {
				c.lost = !responds
				c.probed = true
			}
			return nil
		})
	}
	_ = probes.Wait() // no probe returns an error

	var lost []string
	var example identity.NodeName
	_, examined := m.finding(cluster)
	checked := 0
	for _, c := range all {
		if c.probed || c.lost {
			checked++
		}
		if name := c.node.NodeName(); c.lost {
			lost = append(lost, name.String())
			if len(lost) == 1 || name == examined {
				example = name
			}
		}
	}
	of := fmt.Sprintf("%d nodes", checked)
	if checked < len(all) {
		of = fmt.Sprintf("a sample of %d of the %d nodes", checked, len(all))
	}
	if down > 0 {
		of += fmt.Sprintf(", not counting %d that gossip reports as down", down)
	}
	switch {
	case len(lost) == 0 && ctx.Err() != nil:
		return fmt.Sprintf("timed out after %d of %d nodes had replied", checked, len(all)), outOfTime
	case len(lost) == 0:
		return fmt.Sprintf("%d replied, of %s", checked, of), ""
	}
	return fmt.Sprintf("%s gets no reply from %s (%d of %s)", m.cfg.Self, listNames(lost, len(lost)), len(lost), of),
		m.Explain(ctx, example)
}

// candidates returns a cluster's nodes by name, and the number of those left out
// because they are down.
func (m *Monitor) candidates(cluster string) (all []*candidate, down int) {
	t := m.cfg.Tables
	txn := m.cfg.Tables.DB.ReadTxn()
	for row := range t.Nodes.Prefix(txn, t.Nodes.ByKey(cluster+"/")) {
		n := row.Object
		switch l := m.liveness(txn, n.NodeName()); {
		case isDown(l):
			down++
		case m.cfg.Network.CanProbe(n):
			all = append(all, &candidate{
				node: n, lost: l.Probe == identity.ProbeUnreachable, hasBackends: t.HasTargetsAt(txn, n.NodeName()),
			})
		}
	}
	return all, down
}

// sample returns the nodes to probe. It differs each time, and prefers nodes with
// backends. The lost nodes come last, because they take longest.
func sample(all []*candidate) []*candidate {
	all = slices.Clone(all)
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	var with, without, lost []*candidate
	for _, c := range all {
		switch {
		case c.lost:
			lost = append(lost, c)
		case c.hasBackends:
			with = append(with, c)
		default:
			without = append(without, c)
		}
	}
	with = append(with, without...)
	return append(with[:min(len(with), sampleSize)], lost[:min(len(lost), sampleSize)]...)
}

// responds probes a node until it replies. If it does not, the background probes
// take over, so that status and failover follow.
func (m *Monitor) responds(ctx context.Context, n identity.Node) bool {
	probing, replied := context.WithCancel(ctx)
	defer replied()
	var all sync.WaitGroup
	ok := make(chan struct{}, attempts)
	for i := 0; i < attempts && (i == 0 || wait.Sleep(probing, attemptInterval)); i++ {
		all.Go(func() {
			if _, err := m.cfg.Network.Probe(probing, n, probeTimeout); err == nil {
				ok <- struct{}{}
				replied()
			}
		})
	}
	all.Wait()
	if len(ok) == 0 && ctx.Err() == nil {
		m.cfg.Network.Doubt(n.NodeName())
	}
	return len(ok) > 0
}

// ExplainTimeout returns why a connection to a backend on a node got no response, as
// the Code and Cause of an [api.Try].
func (m *Monitor) ExplainTimeout(ctx context.Context, name identity.NodeName) (code, cause string) {
	const inPod = "check the network policies with clustermesh policy drops, and the pod's firewall and listen backlog"
	txn := m.cfg.Tables.DB.ReadTxn()
	n, known := m.node(txn, name)
	switch {
	case name == m.cfg.Self:
		return api.CodeNodeIsLocal, "the backend is on this node: " + inPod
	case !known || !m.cfg.Network.CanProbe(n):
		return "", "the backend is on node " + name.String()
	case m.liveness(txn, name).Probe != identity.ProbeUnreachable && m.responds(ctx, n):
		return api.CodeNodeResponds, fmt.Sprintf("its node %s responds through the tunnel: %s", name, inPod)
	}

	cause = fmt.Sprintf("%s cannot reach its node %s; %s", m.cfg.Self, name, m.Explain(ctx, name))
	return api.CodeNodeUnreachable, cause
}
