// Package annotations lists the annotations that Causeway defines or implements,
// and which of them are new. Validation, the rollback's checks and the
// manual's tables derive from it. The packages that use the values parse them.
package annotations

import (
	"slices"
	"strings"
	"sync"
)

// Use is how Causeway treats a group's annotations.
type Use int

const (
	// Local annotations are read from their object, and are not sent to peers.
	Local Use = iota
	// Published annotations are stored with their Service and sent to peers. An
	// agent of 0.6.0 that does not know one rejects all of the Service's annotations.
	Published
	// Unimplemented annotations are Cilium's, and are ignored with a warning.
	Unimplemented
)

// A Group has annotations that the manual shows in one table.
type Group struct {
	// ID names the generated sections that show the group.
	ID string
	// On lists the kinds of objects that the annotations go on.
	On  []string
	Use Use
	// Managed annotations are set by Causeway, and not by users.
	Managed bool
	// Prefix precedes each name. With LegacyPrefix in its place, the name is an alias.
	Prefix, LegacyPrefix string
	Rows                 []Row
}

// A Row describes one annotation, or several that belong together.
type Row struct {
	// Names are separated by spaces.
	Names string
	// Since is the first version with the annotation, or empty if the previous release has it.
	Since string
	// Choices lists the valid values of a Published annotation that has no parser.
	Choices []string
	// Added has the first version of each value that the previous release lacks.
	Added map[string]string
	// Replacement is the current name of a deprecated annotation.
	Replacement string
	// Restricts marks an access control. A rollback that would drop it cannot be forced.
	Restricts bool
	// Values and Meaning are Markdown for a page in docs/use. Values defaults to
	// Choices. A row without a Meaning shares that of the previous row.
	Values, Meaning string
}

// An Annotation is one name of the table.
type Annotation struct {
	Name string
	*Row
	*Group
}

// SinceFor is Since for the annotation with this value.
func (a Annotation) SinceFor(value string) string {
	for added, since := range a.Added {
		if strings.EqualFold(added, strings.TrimSpace(value)) {
			return since
		}
	}
	return a.Since
}

// Groups returns the table.
func Groups() []Group { return slices.Concat(serviceGroups, gatewayGroups, nginxGroups, otherGroups) }

// All returns every annotation, in the table's order.
func All() (all []Annotation) {
	for _, g := range Groups() {
		for i, row := range g.Rows {
			for name := range strings.FieldsSeq(row.Names) {
				all = append(all, Annotation{g.Prefix + name, &g.Rows[i], &g})
				if g.LegacyPrefix != "" {
					all = append(all, Annotation{g.LegacyPrefix + name, &g.Rows[i], &g})
				}
			}
		}
	}
	return all
}

// Names returns the annotations of the groups with this ID, in the table's order.
func Names(id string) (names []string) {
	for _, a := range All() {
		if a.ID == id {
			names = append(names, a.Name)
		}
	}
	return names
}

var byName = sync.OnceValue(func() map[string]Annotation {
	index := map[string]Annotation{}
	for _, a := range All() {
		index[a.Name] = a
	}
	return index
})

// Lookup finds an annotation by its full name.
func Lookup(name string) (a Annotation, known bool) {
	a, known = byName()[name]
	return a, known
}
