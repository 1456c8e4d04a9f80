// Package kinds lists the Kubernetes resources that configure Causeway, and
// which of them are new. Watches, manifest parsers, RBAC, the installed CRDs
// and the rollback's checks derive from it.
package kinds

import (
	"embed"
	"path"
	"slices"
)

// Users is a set of the components that use a kind.
type Users uint

const (
	// Agent lets every agent list and watch the kind.
	Agent Users = 1 << iota
	// Policy makes the agents watch it as a network policy. It needs Agent.
	Policy
	// MCS and Relay are parts of the agent that also write, under their own RBAC rules.
	MCS
	Relay
	// Controller lets the controller list and watch it.
	Controller
	// Pool makes the controller cache it. It needs Controller.
	Pool
	// Gateway permits and caches it only if the gateway is enabled.
	Gateway
	// File makes "clustermesh gateway apply" accept it.
	File
	// Sharing makes the controller cache it for external hosts and exported
	// namespaces. It needs Controller.
	Sharing
	// Controls makes the controller cache it for the access controls of Services. It needs Controller.
	Controls
)

// A Kind is one row of the table.
type Kind struct {
	Name, Resource, Group string
	// Versions are in order of preference. The JSON of each is a subset of the first
	// one's. Files may also have FileVersions.
	Versions, FileVersions []string
	ClusterScoped          bool
	// Status is the part of Users that patches the status.
	Users, Status Users
	// Since is the first version that uses the kind, or empty if the previous release does.
	Since string
	// Restricts marks an access control. A rollback that would drop it cannot be forced.
	Restricts bool
	Added     []Field
}

// A Field is one that the previous release lacks, although it has the kind.
type Field struct {
	// Path is dotted, and a list on the way stands for its items.
	Path, Since string
	Restricts   bool
}

// APIVersion returns the preferred apiVersion.
func (k Kind) APIVersion() string { return path.Join(k.Group, k.Versions[0]) }

// Custom reports whether a CRD defines the kind.
func (k Kind) Custom() bool { return k.Group != "" && k.Group != discovery && k.Group != networking }

// CRDName returns the name of a custom kind's CRD.
func (k Kind) CRDName() string { return k.Resource + "." + k.Group }

//go:embed crds
var crds embed.FS

// Definition returns crds/RESOURCE.yaml, or nil if there is none.
func (k Kind) Definition() []byte {
	text, _ := crds.ReadFile("crds/" + k.Resource + ".yaml")
	return text
}

// Owned reports whether the kind's CRD is an object of every installation.
func (k Kind) Owned() bool { return k.Definition() != nil }

// A List has kinds in the table's order.
type List []Kind

// For returns the kinds that any of the users use.
func For(users Users) List { return All.Where(func(k Kind) bool { return k.Users&users != 0 }) }

// Named returns a kind that must be in the table.
func Named(name string) Kind { return All.Where(func(k Kind) bool { return k.Name == name })[0] }

// Where returns the kinds that match.
func (l List) Where(match func(Kind) bool) List {
	return slices.DeleteFunc(slices.Clone(l), func(k Kind) bool { return !match(k) })
}

// In returns the kinds of some API groups.
func (l List) In(groups ...string) List {
	return l.Where(func(k Kind) bool { return slices.Contains(groups, k.Group) })
}

// NotIn returns the kinds of all other API groups.
func (l List) NotIn(groups ...string) List {
	return l.Where(func(k Kind) bool { return !slices.Contains(groups, k.Group) })
}

// Resources returns the plural names, each with a suffix such as "/status".
func (l List) Resources(suffix string) (names []string) {
	for _, k := range l {
		names = append(names, k.Resource+suffix)
	}
	return names
}

// CRDNames returns the names of the custom kinds' CRDs.
func (l List) CRDNames() (names []string) {
	for _, k := range l.Where(Kind.Custom) {
		names = append(names, k.CRDName())
	}
	return names
}
