package peerapi

import (
	"net/http"
	"slices"
	"strings"
	"sync"

	"causeway/agent/internal/outages"
	"causeway/agent/internal/peers"
	"causeway/clustermesh/ca/caholder"
	"causeway/clustermesh/peering/peercheck"
	"causeway/observe/api"
)

// troubleshoot handles requests to check the connection to one peer or to all.
func (s *API) troubleshoot(w http.ResponseWriter, r *http.Request) {
	var req api.TroubleshootRequest
	if err := api.Decode(r, &req); err != nil {
		api.Answer(w, nil, err)
		return
	}
	var channels []*peers.Channel
	for _, c := range s.Channels.OfPeers() {
		if req.Peer == "" || c.Cluster == req.Peer {
			channels = append(channels, c)
		}
	}
	for _, p := range s.Channels.Left() {
		if p.Name == req.Peer {
			api.Answer(w, nil, api.Conflict("%s", p.Why[0]))
			return
		}
	}
	if req.Peer != "" && len(channels) == 0 {
		api.Answer(w, nil, api.Missing("unknown peer %s: see clustermesh peers", req.Peer))
		return
	}
	out := api.NewEvents(w)
	var all sync.WaitGroup
	for _, c := range channels {
		all.Go(func() {
			verdict := s.Peers.Troubleshoot(r.Context(), c, func(check peercheck.Check) {
				out.Send(api.TroubleshootEvent{Peer: c.Cluster, Check: caholder.APICheck(check)})
			})
			if verdict == "" {
				verdict = s.lostByOthers(c.Cluster)
			}
			result := api.TroubleshootEvent{Peer: c.Cluster, Verdict: verdict, OK: verdict == ""}
			if !result.OK {
				result.Since = s.peerLostSince(s.Tables.DB.ReadTxn(), c.Cluster)
			}
			out.Send(result)
		})
	}
	all.Wait()
}

// lostByOthers describes the nodes of a peer that other nodes of this cluster cannot
// reach. This node's own checks do not cover those paths.
func (s *API) lostByOthers(peer string) string {
	pairs := slices.DeleteFunc(s.Unreachable(), func(u api.Unreachable) bool {
		return u.Cluster != peer || u.From == s.Self.String()
	})
	return strings.Join(outages.Problems(pairs).Messages(), "; ")
}
