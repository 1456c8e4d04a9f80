package policy

import (
	"encoding/json"
	"slices"
	"strings"

	"causeway/internal/annotations"
	"causeway/internal/scope"
)

// GlobalNamespaceAnnotation is Cilium's annotation for a Namespace. See
// [IsLocalNamespace].
const GlobalNamespaceAnnotation = "clustermesh.cilium.io/global"

// KindLocalNamespaces is the kind of the one document that lists a cluster's local
// namespaces. Its etcd hides them, and the document, from peers.
const KindLocalNamespaces = "LocalNamespaces"

// IsLocalNamespace reports whether a Namespace with these annotations is kept out
// of the mesh. As in Cilium, any value but "true", in any case, has that effect.
// So it has under a typo of the name, and as a label.
func IsLocalNamespace(all, labels map[string]string) bool {
	value, ok := all[GlobalNamespaceAnnotation]
	if !ok {
		value, ok = all[annotations.FindSimilar(all, GlobalNamespaceAnnotation)]
	}
	if !ok {
		value, ok = labels[GlobalNamespaceAnnotation]
	}
	return ok && !strings.EqualFold(value, "true")
}

func localNamespacesRef(cluster string) Ref {
	return Ref{Cluster: cluster, Kind: KindLocalNamespaces, Name: "all"}
}

// LocalNamespacesKey returns the etcd key of the document that [LocalNamespaces]
// makes. It exists only while there are any.
func LocalNamespacesKey(cluster string) string {
	return ExportPrefix(cluster) + localNamespacesRef(cluster).Path()
}

// LocalNamespaces returns the document that lists a cluster's local namespaces.
func LocalNamespaces(cluster string, names []string) *Document {
	return &Document{Ref: localNamespacesRef(cluster), Body: marshal(slices.Sorted(slices.Values(names)))}
}

// GlobalNamespaces returns the namespaces that the value at [LocalNamespacesKey]
// does not list. That is all of them if the value is missing or unreadable.
func GlobalNamespaces(value []byte) scope.Namespaces {
	var d struct {
		Body []string `json:"body"`
	}
	if json.Unmarshal(value, &d) != nil {
		return scope.Namespaces{}
	}
	// One invalid name must not reveal the other namespaces.
	global, _ := scope.Except(slices.DeleteFunc(d.Body, func(name string) bool {
		_, err := scope.Except(name)
		return err != nil
	})...)
	return global
}
