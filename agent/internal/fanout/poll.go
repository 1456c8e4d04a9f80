package fanout

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"causeway/observe/api"
	"causeway/observe/overview/incident"
)

// A poll asks all nodes of this cluster at once for one document each.

const (
	// pollTimeout is below the 3 s that top and the UI wait for an agent. It is reached only
	// by an agent that keeps its connection alive without answering: the transport gives up
	// on a silent one sooner.
	pollTimeout = 2500 * time.Millisecond
	// pollTimePerNode extends that in a large cluster, where the first poll spends seconds on
	// handshakes. A late answer is better than calling healthy nodes unknown.
	pollTimePerNode = 10 * time.Millisecond
	// maxPollTimeout is below the time that the CLI waits for an agent.
	maxPollTimeout = 25 * time.Second
	// documentPart fits into an item, in base64.
	documentPart = 16 << 10
	maxDocument  = 4 << 20
)

// coverage is the nodes that a cluster's answer covers.
type coverage struct {
	// asked is sorted by name, and has this node too.
	asked []Node
	// older names the nodes that cannot be polled, as CLUSTER/NODE.
	older []string
}

func (m *Mesh) coverage() coverage {
	c := coverage{asked: []Node{{Name: m.cfg.Self.Node}}}
	for _, n := range m.cfg.Nodes(m.cfg.Self.Cluster) {
		switch {
		case n.Name == m.cfg.Self.Node, n.Left:
		case n.Down == "" && cannotBePolled(n):
			c.older = append(c.older, m.fullName(n))
		default:
			c.asked = append(c.asked, n)
		}
	}
	slices.SortFunc(c.asked, func(a, b Node) int { return cmp.Compare(a.Name, b.Name) })
	return c
}

func (m *Mesh) fullName(n Node) string { return m.cfg.Self.Cluster + "/" + n.Name }

// poll sends each node but this one its request, and passes the documents to accept, one at a
// time. It returns the nodes that have not answered, by name.
func poll[T any](ctx context.Context, m *Mesh, nodes []Node, requestOf func(Node) request, accept func(Node, T)) []api.SilentNode {
	timeout := min(max(pollTimeout, time.Duration(len(nodes))*pollTimePerNode), maxPollTimeout)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	var (
		wg     sync.WaitGroup
		mu     sync.Mutex
		silent []api.SilentNode
	)
	for _, n := range nodes {
		if n.Name == m.cfg.Self.Node {
			continue
		}
		wg.Go(func() {
			var document T
			err := m.readDocument(ctx, n, requestOf(n), &document)
			if errors.Is(err, context.DeadlineExceeded) && ctx.Err() != nil {
				err = fmt.Errorf("no answer within %s", timeout)
			}

			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				silent = append(silent, api.SilentNode{Node: m.fullName(n), Error: text(err.Error(), maxText)})
				return
			}
			accept(n, document)
		})
	}
	wg.Wait()

	slices.SortFunc(silent, func(a, b api.SilentNode) int { return cmp.Compare(a.Node, b.Node) })
	return silent
}

func (m *Mesh) readDocument(ctx context.Context, n Node, req request, into any) error {
	var encoded []byte
	err := m.nodeQuery(n)(ctx, req, func(msg message) error {
		if len(encoded)+len(msg.Part) > maxDocument {
			return errExcessData
		}
		encoded = append(encoded, msg.Part...)
		return nil
	})
	if err != nil {
		return err
	}

	if err := json.Unmarshal(encoded, into); err != nil {
		return fmt.Errorf("sent an invalid response: %w", err)
	}
	return nil
}

// respondToPoll responds only to this cluster's agents, because no view filters the documents.
func (m *Mesh) respondToPoll(ctx context.Context, req request, yield func(message) error) error {
	if req.For != (reader{}) {
		return errors.New("a peer cannot read the status or the Services of this cluster's nodes")
	}
	if req.Operation == readStatus {
		status, err := m.ownStatus(ctx, req.Refresh)
		if err != nil {
			return err
		}
		return yieldDocument(incident.FindingsOf(status), yield)
	}

	d, err := m.differenceFrom(ctx, req.OnlyService, req.Digests)
	if err != nil {
		return err
	}
	return yieldDocument(d, yield)
}

func yieldDocument(document any, yield func(message) error) error {
	encoded, err := json.Marshal(document)
	if err != nil {
		return err
	}

	for part := range slices.Chunk(encoded, documentPart) {
		if err := yield(message{Part: part}); err != nil {
			return err
		}
	}
	return nil
}
