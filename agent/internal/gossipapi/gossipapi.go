// Package gossipapi serves gossip in the agent's API: the liveness of all nodes, the drain
// of this node, and the mesh's keys.
package gossipapi

import (
	"context"
	"net/http"

	"causeway/agent/internal/sections"
	"causeway/clustermesh/gossip"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/observe/api"
)

// API serves the gossip of one node.
type API struct {
	Tables   *table.Tables
	Self     identity.NodeName
	Overview func() gossip.Overview
	// Unreachable returns Status.Unreachable, given the other nodes' reports.
	Unreachable func(map[identity.NodeName][]gossip.UnreachableNodes) []api.Unreachable
	// Drain drains or undrains this node's backends across the mesh, and returns
	// the number of nodes notified.
	Drain func(on bool) (told int, err error)
	// ChangeKeys changes the keys of the whole mesh.
	ChangeKeys func(context.Context, gossip.KeyChange) error
}

// Register adds the routes, and the members in the status and in a support bundle.
func (s *API) Register(r *sections.Registry) {
	r.AddRoutes(func(mux *http.ServeMux) {
		sections.List(mux, api.PathMembers, s.members)
		mux.HandleFunc("POST "+api.PathDrain, s.drain(true))
		mux.HandleFunc("DELETE "+api.PathDrain, s.drain(false))
		mux.HandleFunc("POST "+api.PathKeyring, s.keyring)
	})

	r.AddToStatus(func(status *api.Status) {
		overview := s.Overview()
		status.Gossip = s.membersOf(overview)
		status.Unreachable = s.Unreachable(overview.Unreachable)
	})
	r.AddToBundle(func(_ context.Context, b *sections.Bundle) { sections.AddList(b, "members", s.members) })
}

// members returns this node's view of all nodes' liveness.
func (s *API) members() (api.Members, []<-chan struct{}, error) {
	read := s.Tables.DB.ReadTxn()
	_, c1 := s.Tables.Liveness.AllWatch(read)
	_, c2 := s.Tables.Reaches.AllWatch(read)
	return s.membersOf(s.Overview()), []<-chan struct{}{c1, c2}, nil
}

func (s *API) membersOf(o gossip.Overview) api.Members {
	m := api.Members{
		Pools: []api.Pool{}, Speakers: map[string][]string{}, Nodes: []api.NodeLiveness{},
		Clusters: []identity.Reach{}, Transitions: []api.Transition{},
	}
	m.Enabled = true
	m.Speakers = o.Speakers
	m.Clusters = append(m.Clusters, o.Clusters...)
	for _, p := range o.Pools {
		m.Pools = append(m.Pools, pool(p, s.Self))
	}
	for _, n := range o.Nodes {
		m.Nodes = append(m.Nodes, api.NodeLiveness{
			Liveness: n.Liveness, Address: n.Address, Member: n.Member, Speaker: n.Speaker,
			RTT:       api.Milliseconds(n.RTT),
			Suspicion: n.Suspicion, Key: n.Key, Here: n.NodeName() == s.Self,
		})
	}
	for _, t := range o.Transitions {
		m.Transitions = append(m.Transitions, api.Transition(t))
	}
	return m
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
func (s *API) drain(on bool) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		notified, err := s.Drain(on)
		backends := 0
		for _, row := range s.Tables.TargetsAt(s.Tables.DB.ReadTxn(), s.Self) {
			if row.Object.Port.Whole() { // the other targets duplicate these
				backends++
			}
		}
		api.Answer(w, api.DrainResult{Draining: on, Told: notified, Backends: backends}, err)
	}
}

// keyring handles requests about the mesh's gossip keys. Responses and errors
// never contain a key.
func (s *API) keyring(w http.ResponseWriter, r *http.Request) {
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
	for _, k := range s.Overview().Keys {
		ring.Keys = append(ring.Keys, api.GossipKey{
			Fingerprint: k.Fingerprint, Primary: k.Primary, Held: k.Held, Used: k.Used, Alive: k.Live,
		})
	}
	api.Answer(w, ring, nil)
}

func (s *API) changeKeyring(ctx context.Context, req api.KeyringRequest) (err error) {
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

	if err := s.ChangeKeys(ctx, change); err != nil {
		return api.Conflict("%w", err)
	}
	return nil
}
