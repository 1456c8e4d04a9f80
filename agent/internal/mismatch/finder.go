package mismatch

import (
	"sync"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/lb"
	"causeway/observe/api"
)

// Finder returns a function that finds the mismatch of a Service of cluster self. It calls
// listPeers at most once.
func Finder(
	t *table.Tables, txn statedb.ReadTxn, self string, listPeers func() []api.Peer,
) func(lb.Name, []lb.Service) *api.Mismatch {
	peers := sync.OnceValue(listPeers)
	onlyRemote := sync.OnceValue(func() map[string][]lb.Service {
		byName := map[string][]lb.Service{}
		for s := range t.Services.Objects(txn) {
			if _, _, local := t.Services.Get(txn, t.Services.ByKey(self+"/"+s.Name.String())); !local && s.Shared {
				byName[s.Name.Name] = append(byName[s.Name.Name], s)
			}
		}
		return byName
	})
	return func(name lb.Name, declared []lb.Service) *api.Mismatch {
		return Find(Service{
			Self: self, Declared: declared, Targets: t.EachTargetOf(txn, name),
			Peers: peers, Namesakes: func() []lb.Service { return onlyRemote()[name.Name] },
		})
	}
}
