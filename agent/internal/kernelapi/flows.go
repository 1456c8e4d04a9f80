package kernelapi

import (
	"cmp"
	"slices"

	"causeway/identity"
	"causeway/observe/api"
)

// flows returns the node's inbound and outbound flows, the latest first.
func (s *API) flows() ([]api.Flow, []<-chan struct{}, error) {
	entries, err := s.Datapath.Flows()
	if err != nil {
		return nil, nil, err
	}
	txn := s.Tables.DB.ReadTxn()
	end := func(n identity.Number) api.FlowEnd {
		e := api.FlowEnd{Identity: n}
		if row, _, ok := s.Tables.Identities.Get(txn,
			s.Tables.Identities.ByKey(s.Tables.Identities.Key(identity.Identity{Number: n}))); ok {
			e.Cluster = row.Object.Cluster
			e.Labels = row.Object.Labels
		}
		return e
	}
	out := make([]api.Flow, 0, len(entries))
	for _, f := range entries {
		out = append(out, api.Flow{
			From: end(f.From), To: end(f.To), Protocol: string(f.Protocol), Port: f.Port, Count: f.Count, Last: f.Last,
		})
	}
	slices.SortFunc(out, func(a, b api.Flow) int {
		return cmp.Or(b.Last.Compare(a.Last), cmp.Compare(a.From.Identity, b.From.Identity),
			cmp.Compare(a.Port, b.Port))
	})
	return out, nil, nil
}
