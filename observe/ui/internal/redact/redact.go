// Package redact reduces an agent's data to what the reader of some namespaces may
// see. It is the only place that enforces this for the shared UI.
//
// Everything passes two steps. fields.go keeps only the listed fields of each type,
// so a new field is hidden until someone has classified it. The other files then
// remove the objects of other namespaces, and the references to them.
//
// A namespace has the same readers in every cluster, as for global Services.
package redact

import (
	"maps"
	"slices"
	"strings"
)

// Others is the name of every workload, gateway and route that a user may not see.
// No Kubernetes object can have it.
const Others = "other namespaces"

// hiddenText replaces other names.
const hiddenText = "(hidden)"

// View is a set of readable namespaces.
type View struct{ set map[string]bool }

// To returns the view of some namespaces.
func To(namespaces []string) View {
	v := View{map[string]bool{}}
	for _, namespace := range namespaces {
		v.set[namespace] = true
	}
	delete(v.set, "") // Cluster-scoped objects can name any namespace.
	return v
}

// Has reports whether a namespace is readable.
func (v View) Has(namespace string) bool { return v.set[namespace] }

func (v View) sorted() []string { return slices.Sorted(maps.Keys(v.set)) }

// owns reports whether NAMESPACE/NAME is in a readable namespace.
func (v View) owns(name string) bool {
	namespace, _, qualified := strings.Cut(name, "/")
	return qualified && v.Has(namespace)
}

// ownsID is owns for KIND/NAMESPACE/NAME.
func (v View) ownsID(id string) bool {
	_, name, _ := strings.Cut(id, "/")
	return v.owns(name)
}

// keep filters a slice in place. It is for the copies that listed returns.
func keep[T any](all []T, wanted func(T) bool) []T {
	return slices.DeleteFunc(all, func(element T) bool { return !wanted(element) })
}
