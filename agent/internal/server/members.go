package server

import (
	"context"
	"net/http"

	"github.com/cilium/statedb"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/observe/api"
)

// members returns this node's view of all nodes' liveness.
func (s *Server) members() (api.Members, []<-chan struct{}, error) {
	read := s.read()
	_, c1 := s.Tables.Liveness.AllWatch(read)
	_, c2 := s.Tables.Reaches.AllWatch(read)
	return s.membersOf(s.Gossip.Overview()), []<-chan struct{}{c1, c2}, nil
}

func (s *Server) membersOf(o gossip.Overview) api.Members {
	m := api.Members{
		Pools: []api.Pool{}, Speakers: map[string][]string{}, Nodes: []api.NodeLiveness{},
		Clusters: []identity.Reach{}, Transitions: []api.Transition{},
	}
	self := s.Node.NodeName()
	m.Enabled = true
	m.Speakers = o.Speakers
	m.Clusters = append(m.Clusters, o.Clusters...)
	for _, p := range o.Pools {
		m.Pools = append(m.Pools, pool(p, self))
	}
	for _, n := range o.Nodes {
		m.Nodes = append(m.Nodes, api.NodeLiveness{
			Liveness: n.Liveness, Address: n.Address, Member: n.Member, Speaker: n.Speaker,
			RTT:       api.Milliseconds(n.RTT),
			Suspicion: n.Suspicion, Key: n.Key, Here: n.NodeName() == self,
		})
	}
	for _, t := range o.Transitions {
		m.Transitions = append(m.Transitions, api.Transition(t))
	}
	return m
}

// howLost returns the value of [api.Node.Lost], in the words of status. Only a node's own
// cluster can report that it is down.
func howLost(txn statedb.ReadTxn, tables *table.Tables, name identity.NodeName) string {
	var node identity.Liveness
	if row, _, ok := tables.Liveness.Get(txn, tables.Liveness.ByKey(name.String())); ok {
		node = row.Object
	}
	cluster, _, isPeer := tables.Reaches.Get(txn, tables.Reaches.ByKey(name.Cluster))

	switch {
	case node.Probe == identity.ProbeReachable:
		return "" // This node's own probes override gossip.
	case node.State == identity.NodeSuspect, node.State == identity.NodeDead, node.State == identity.NodeLeft:
		return "down"
	case node.Probe == identity.ProbeUnreachable, isPeer && cluster.Object.State == identity.Unreachable:
		return "unreachable"
	}
	return ""
}

func pool(p gossip.PoolView, self identity.NodeName) api.Pool {
	out := api.Pool{
		Name: p.Name, Label: p.Label, Health: p.Health, Members: []api.Member{},
		ProbeInterval: p.Profile.ProbeInterval.Milliseconds(), ProbeTimeout: p.Profile.ProbeTimeout.Milliseconds(),
	}
	for _, m := range p.Members {
		out.Members = append(out.Members, api.Member{
			Node: m.Node.String(), Address: m.Address, RTT: api.Milliseconds(m.RTT), LastAck: m.LastAck,
			UDPBlocked: m.UDPBlocked, Here: m.Node == self,
		})
	}
	return out
}

// drain handles requests to drain or undrain this node.
func (s *Server) drain(on bool) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		notified, err := s.Drain(on)
		backends := 0
		for _, row := range s.Tables.TargetsAt(s.read(), s.Node.NodeName()) {
			if row.Object.Port.Whole() { // the other targets duplicate these
				backends++
			}
		}
		api.Answer(w, api.DrainResult{Draining: on, Told: notified, Backends: backends}, err)
	}
}

// keyring handles requests about the mesh's gossip keys. Responses and errors
// never contain a key.
func (s *Server) keyring(w http.ResponseWriter, r *http.Request) {
	var req api.KeyringRequest
	if err := api.Decode(r, &req); err != nil {
		api.Answer(w, nil, err)
		return
	}
	if err := s.changeKeyring(r.Context(), req); err != nil {
		api.Answer(w, nil, err)
		return
	}
	ring := api.Keyring{Keys: []api.GossipKey{}}
	for _, k := range s.Gossip.Overview().Keys {
		ring.Keys = append(ring.Keys, api.GossipKey{
			Fingerprint: k.Fingerprint, Primary: k.Primary, Held: k.Held, Used: k.Used, Alive: k.Live,
		})
	}
	api.Answer(w, ring, nil)
}

func (s *Server) changeKeyring(ctx context.Context, req api.KeyringRequest) (err error) {
	var change gossip.KeyChange
	switch req.Action {
	case "list":
		return nil
	case "add":
		change.Add = gossip.NewKey()
		if req.Key != "" {
			if change.Add, err = gossip.ParseKey(req.Key); err != nil {
				return api.Invalid("%w", err)
			}
		}
	case "use":
		change.Use = req.Fingerprint
	case "remove":
		change.Remove = req.Fingerprint
	default:
		return api.Invalid("action %q: want list, add, use or remove", req.Action)
	}
	switch {
	case s.ChangeKeys != nil:
		err = s.ChangeKeys(ctx, change)
	case change.Add != nil:
		err = s.Gossip.AddKey(change.Add)
	case change.Use != "":
		err = s.Gossip.UseKey(change.Use)
	default:
		err = s.Gossip.RemoveKey(change.Remove)
	}
	if err != nil {
		return api.Conflict("%w", err)
	}
	return nil
}
