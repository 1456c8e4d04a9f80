// Package visibility decides which of a cluster's etcd entries a peer sees. The
// decision is a pure function of the entry and the peer's scope, so every etcd
// member gives every reader the same result.
package visibility

import (
	"encoding/json"
	"slices"
	"strings"

	"causeway/identity"
	"causeway/internal/codec"
	"causeway/internal/scope"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/policy"
)

// View is one peer's view of a cluster's entries.
type View struct {
	Peer string
	// Export is the peer's scope. If it is limited, entries that are not known
	// to be harmless are hidden too.
	Export scope.Namespaces
	// Global has the namespaces that are not local to the cluster. It applies to
	// every peer.
	Global scope.Namespaces
}

// ShowsAllNamespaces reports whether the peer sees every entry but the policies that are
// shared with other clusters.
func (v View) ShowsAllNamespaces() bool { return v.Export.All() && v.Global.All() }

func (v View) shows(namespace string) bool {
	return v.Export.Has(namespace) && (namespace == "" || v.Global.Has(namespace))
}

// Admit reports whether the peer sees an entry, and returns the value that it gets.
func (v View) Admit(key string, value []byte) (shown []byte, visible bool) {
	kind, path := splitKey(key)
	if v.ShowsAllNamespaces() && (kind != "identities" || !strings.HasPrefix(path, "policy/")) {
		return value, true
	}

	switch kind {
	case "cluster", "heartbeat", "nodes", "numbers":
		return value, true
	case "synced":
		return withoutDepartures(value), true
	case "slices":
		return v.admitSlice(key, path, value)
	case "identities":
		return value, v.showsUnderIdentities(path, value)
	}
	return value, v.shows(NamespaceOf(key, value))
}

// withoutDepartures removes the former pods, of any namespace, from a node's marker.
func withoutDepartures(marker []byte) []byte {
	m := identity.DecodeNodeMarker(marker)
	if len(m.Departed) == 0 {
		return marker
	}
	return identity.EncodeHeartbeat(m.Heartbeat)
}

// ShowsWhole reports whether a peer sees an address, claim or slice unchanged, so that
// it may also get the entry by gossip. value is nil for a slice that was deleted.
func ShowsWhole(export scope.Namespaces, key string, value []byte, isLocal func(namespace string) bool) bool {
	shows := func(namespace string) bool { return export.Has(namespace) && !isLocal(namespace) }
	if !shows(NamespaceOf(key, value)) {
		return false
	}
	if kind, _ := splitKey(key); kind != "slices" || value == nil || export.All() {
		return true
	}
	s, err := lb.DecodeSlice(key, value)
	return err == nil && !slices.ContainsFunc(s.Backends, func(b lb.SliceBackend) bool {
		return b.Endpoint != "" && !shows(namespaceIn(b.Endpoint))
	})
}

// splitKey returns KIND and PATH of causeway/v1/KIND/CLUSTER/PATH.
func splitKey(key string) (kind, path string) {
	rest, ok := strings.CutPrefix(key, kvstore.Prefix)
	if !ok {
		return "", ""
	}
	kind, rest, _ = strings.Cut(rest, "/")
	_, path, _ = strings.Cut(rest, "/")
	return kind, path
}

// NamespaceOf returns the namespace of an address, claim, Service, slice or cluster
// IP entry. It is empty if the entry names none.
func NamespaceOf(key string, value []byte) string {
	switch kind, path := splitKey(key); kind {
	case "addresses", "claims":
		return namespaceIn(endpointOf(value))
	case "services", "slices":
		return namespaceIn(path)
	case "clusterips":
		return namespaceIn(string(value))
	}
	return ""
}

func endpointOf(address []byte) string {
	var a struct {
		Endpoint string `json:"endpoint"`
	}
	if codec.Unmarshal(address, &a) != nil {
		return ""
	}
	return a.Endpoint
}

// namespaceIn returns the first part of NAMESPACE/NAME.
func namespaceIn(name string) string {
	if namespace, _, ok := strings.Cut(name, "/"); ok {
		return namespace
	}
	return ""
}

// admitSlice also removes backends that are pods of hidden namespaces, which a
// Service without a selector may have.
func (v View) admitSlice(key, path string, value []byte) (shown []byte, visible bool) {
	if !v.shows(namespaceIn(path)) {
		return nil, false
	}
	if v.Export.All() {
		return value, true
	}
	s, err := lb.DecodeSlice(key, value)
	if err != nil {
		return nil, false
	}
	all := len(s.Backends)
	s.Backends = slices.DeleteFunc(s.Backends, func(b lb.SliceBackend) bool {
		return b.Endpoint != "" && !v.shows(namespaceIn(b.Endpoint))
	})
	switch len(s.Backends) {
	case all:
		return value, true
	case 0:
		return nil, false
	}
	// Uncompressed, so that members of different releases return the same bytes.
	shown, err = json.Marshal(s)
	return shown, err == nil && len(shown) <= codec.MaxValue
}

// showsUnderIdentities decides about identities, and the documents that are stored
// beside them.
func (v View) showsUnderIdentities(path string, value []byte) bool {
	switch kind, rest, _ := strings.Cut(path, "/"); kind {
	case "drain", "trust-bundle":
		return rest == ""
	case "ids", "labels":
		var id struct {
			Labels identity.Labels `json:"labels"`
		}
		return codec.Unmarshal(value, &id) == nil && v.shows(id.Labels[identity.NamespaceLabel])
	case "policy":
		return v.showsDocument(rest, value)
	case "dns": // "_" has the cluster's name servers
		return namespaceIn(rest) == "_" || v.shows(namespaceIn(rest))
	}
	return v.Export.All()
}

// showsDocument decides about the document at KIND/NAMESPACE/NAME.
func (v View) showsDocument(path string, value []byte) bool {
	kind, rest, _ := strings.Cut(path, "/")
	namespace, name, _ := strings.Cut(rest, "/")
	switch {
	case kind == policy.KindNamespace:
		return v.shows(name)
	case kind == policy.KindLocalNamespaces:
		return false
	}
	var d policy.Document
	if json.Unmarshal(value, &d) != nil || !d.IsPolicy() {
		return false
	}
	if namespace == "" && !v.Export.All() {
		// It may name any namespace, so its author must have chosen this peer.
		d.Share = strings.ReplaceAll(d.Share, "*", "")
		return d.SharedWith(v.Peer)
	}
	return v.shows(namespace) && d.SharedWith(v.Peer)
}
