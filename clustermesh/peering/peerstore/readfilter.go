package peerstore

import (
	"encoding/json"

	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/visibility"
	"causeway/identity/pki"
	"causeway/internal/scope"
	"causeway/kvstore/etcd"
	"causeway/policy"
)

// ReadFilter makes the embedded etcd enforce the scopes in the peer records, and show
// a shared policy only to its clusters. It implements [etcd.Filter].
type ReadFilter struct {
	// Cluster is the local cluster's name. If it is empty, local namespaces are
	// not hidden.
	Cluster string
}

// Inputs returns the keys of the user's peer record and of the local namespaces.
func (f ReadFilter) Inputs(user string) []string {
	peer, _ := pki.ClusterOf(user)
	return []string{records.PeerKey(peer), policy.LocalNamespacesKey(f.Cluster)}
}

// Compile returns the user's view of the keys. It reads only the fields that it
// needs, so that other damage to a record does not affect the peer's watches.
func (f ReadFilter) Compile(user string, inputs [][]byte) (s etcd.Selection) {
	var record struct {
		User  string      `json:"user"`
		Scope scope.Scope `json:"scope"`
	}
	v := visibility.View{Global: policy.GlobalNamespaces(inputs[1])}
	v.Peer, _ = pki.ClusterOf(user)
	err := json.Unmarshal(inputs[0], &record)
	// A connect grants access before it writes the record. The scope also binds a user
	// of an earlier connection that has not been revoked.
	v.Export = record.Scope.Export
	s.Provisional = err != nil || record.User != user
	s.ID = string(records.Encode([]scope.Namespaces{v.Export, v.Global}))
	s.Admit = v.Admit
	if v.ShowsAllNamespaces() && f.Cluster != "" {
		s.Within = policy.ExportPrefix(f.Cluster)
	}
	return s
}
