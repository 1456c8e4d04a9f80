package flowjoin

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"causeway/observe/flow"
)

// key is equal for the records of both ends, as in [flow.Join].
type key struct {
	protocol            string
	source, destination socket
	echo                uint16
}

type socket struct {
	cluster string
	address netip.AddrPort
}

func keyOf(r *flow.Record) key {
	socketOf := func(e flow.End) socket { return socket{e.Vertex().Cluster, netip.AddrPortFrom(e.RealIP(), e.Port)} }
	k := key{protocol: r.Protocol, source: socketOf(r.Source), destination: socketOf(r.Destination)}
	if r.ICMP != nil {
		k.echo = r.ICMP.ID
	}
	return k
}

func joinable(r *flow.Record) bool { return r.Kind != flow.KindRequest && r.Kind != flow.KindDNS }

type recordID struct {
	node     string
	sequence uint64
	time     int64 // sequences start again when an agent does
}

func idOf(r *flow.Record) recordID { return recordID{r.Node, r.Sequence, r.Time.UnixNano()} }

// group is the connections with one key.
type group struct {
	key key
	// matched are the records that the query has returned.
	matched     []*flow.Record
	connections []*Connection
}

// join sets the connections from the matched records and more. The caller has
// let the records settle, or will look again, so Join need not wait for them.
func (g *group) join(more []*flow.Record, nodes nodeStates) {
	seen := map[recordID]bool{}
	records := slices.DeleteFunc(slices.Concat(g.matched, more), func(r *flow.Record) bool {
		duplicate := seen[idOf(r)]
		seen[idOf(r)] = true
		return duplicate
	})
	g.connections = nil
	for _, joined := range flow.Join(records, nodes.of(records), time.Now().AddDate(1, 0, 0)) {
		c := &Connection{Connection: joined}
		if c.State == flow.StateNodeMissing && !nodes.failed(c.Destination.Cluster, c.Destination.Node) {
			c.State = flow.StateSent // it is outside the query's scope
		}
		if c.State == flow.StateNeverArrived && c.Egress.Kind != flow.KindConnection {
			c.State = flow.StateSent // a verdict alone does not show that a packet left
		}
		for _, r := range records {
			if r.Verdict == flow.Dropped && c.spans(r.Time) {
				c.Drops++
			}
			c.Audited = c.Audited || (r.Verdict == flow.Audited && c.spans(r.Time))
		}
		g.connections = append(g.connections, c)
	}
}

// nodeStates holds the states in one response, by name.
type nodeStates map[string]flow.NodeState

// of returns the states that matter for some records. A node's records are not
// complete if its cluster's response broke off, or some of them were lost.
func (all nodeStates) of(records []*flow.Record) (states []flow.NodeState) {
	names := map[string]bool{}
	for _, r := range records {
		names[r.Node] = true
		if r.Destination.Who != nil {
			names[r.Destination.Cluster+"/"+r.Destination.Node] = true
		}
	}
	for name := range names {
		state, ok := all[name]
		if !ok {
			continue
		}
		cluster, _, _ := strings.Cut(name, "/")
		if whole, broken := all[cluster+"/"]; broken {
			state.Complete = time.Time{}
			if whole.Error != "" {
				state.Error = whole.Error
			}
		}
		states = append(states, state)
	}
	return states
}

func (all nodeStates) failed(cluster, node string) bool {
	return all[cluster+"/"].Error != "" || all[cluster+"/"+node].Error != ""
}

// maxPorts is within a query's limit of filter values.
const maxPorts = 1000

var errTooMany = errors.New("too many flow records to join: narrow the filters or the time range")

// lookUp joins each group with all of its records. It queries by source port,
// which is selective and the same at both ends.
func (r *reader) lookUp(ctx context.Context, groups []*group) error {
	byPort := map[uint16][]*group{}
	for _, g := range groups {
		port := g.key.source.address.Port()
		byPort[port] = append(byPort[port], g)
	}
	for ports := range slices.Chunk(slices.Sorted(maps.Keys(byPort)), maxPorts) {
		found := map[key][]*flow.Record{}
		for _, port := range ports {
			for _, g := range byPort[port] {
				found[g.key] = nil
			}
		}
		nodes, err := r.collect(ctx, ports, found)
		if err != nil {
			return err
		}
		for _, port := range ports {
			for _, g := range byPort[port] {
				g.join(found[g.key], nodes)
			}
		}
	}
	return nil
}

// collect adds the records of found's keys to it.
func (r *reader) collect(ctx context.Context, ports []uint16, found map[key][]*flow.Record) (nodeStates, error) {
	nodes := nodeStates{}
	lossy := map[string]bool{}
	count := 0
	q := flow.Query{Scope: r.wire.Scope, Include: []flow.Filter{{
		Source: flow.EndFilter{Ports: ports}, Kinds: []flow.Kind{flow.KindConnection, flow.KindDrop, flow.KindPolicy},
	}}}
	err := r.observer.Observe(ctx, q, func(item flow.Item) error {
		for _, n := range item.Nodes {
			nodes[n.Node] = n
		}
		// A state's Complete already accounts for the losses on its node.
		if l := item.Lost; l != nil && l.Where != flow.InKernel && l.Where != flow.InProxy {
			lossy[l.Node] = true
		}
		if item.Record == nil {
			return nil
		}
		k := keyOf(item.Record)
		if records, wanted := found[k]; wanted {
			found[k] = append(records, item.Record)
			count++
			if count > 4*maxRecords {
				return errTooMany
			}
		}
		return nil
	})
	for name := range lossy {
		state := nodes[name]
		state.Node = name
		state.Complete = time.Time{}
		nodes[name] = state
	}
	return nodes, err
}
