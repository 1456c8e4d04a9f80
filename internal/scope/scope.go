// Package scope defines which namespaces a cluster exports to a peer and
// imports from it. It has only the types: each subsystem enforces them itself.
package scope

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Scope limits one side of a peering. The zero value limits nothing.
type Scope struct {
	// Export has the local namespaces that the peer may see and reach.
	Export Namespaces `json:"export,omitzero"`
	// Import has the namespaces in which the peer's Services, backends and
	// names count.
	Import Namespaces `json:"import,omitzero"`
}

// Limited reports whether either direction excludes a namespace.
func (s Scope) Limited() bool { return s != Scope{} }

// String describes both directions, as in "export a, b; import none".
func (s Scope) String() string { return fmt.Sprintf("export %s; import %s", s.Export, s.Import) }

// MaxNamespaces limits a list that a user gives, so that a peer record stays
// within etcd's value size.
const MaxNamespaces = 256

// Namespaces is an immutable set of namespaces. The zero value has all of them.
// Equal sets compare equal with ==.
type Namespaces struct {
	// only is true if list has the members, and false if it has the exceptions.
	only bool
	// list is empty, or sorted names with a comma before and after each.
	list string
}

// Only returns the set of the named namespaces, which is empty without names.
func Only(names ...string) (Namespaces, error) {
	if err := checkNames(names); err != nil {
		return None(), err
	}
	return newSet(true, names), nil
}

// Except returns the set of all namespaces but the named ones.
func Except(names ...string) (Namespaces, error) {
	if err := checkNames(names); err != nil {
		return None(), err
	}
	return newSet(false, names), nil
}

// None returns the empty set.
func None() Namespaces { return Namespaces{only: true} }

func newSet(only bool, names []string) Namespaces {
	if len(names) == 0 {
		return Namespaces{only: only}
	}
	return Namespaces{only, "," + strings.Join(slices.Compact(slices.Sorted(slices.Values(names))), ",") + ","}
}

func checkNames(names []string) error {
	for _, name := range names {
		if !isLabel(name) {
			return fmt.Errorf("namespace %.70q is invalid: use 1 to 63 lowercase letters, digits and hyphens, "+
				"with no hyphen at either end", name)
		}
	}
	return nil
}

func isLabel(name string) bool {
	invalid := func(r rune) bool { return r != '-' && (r < 'a' || r > 'z') && (r < '0' || r > '9') }
	return name != "" && len(name) <= 63 && name[0] != '-' && name[len(name)-1] != '-' &&
		!strings.ContainsFunc(name, invalid)
}

// All reports whether the set has every namespace.
func (n Namespaces) All() bool { return n == Namespaces{} }

// Has reports whether a namespace is in the set. The empty name, which stands
// for an unknown namespace, is only in the set of all.
func (n Namespaces) Has(namespace string) bool {
	if n.All() {
		return true
	}
	return isLabel(namespace) && strings.Contains(n.list, ","+namespace+",") == n.only
}

// Names returns the sorted members of the set if only is true. Otherwise it
// returns the namespaces that the set lacks.
func (n Namespaces) Names() (names []string, only bool) {
	if n.list != "" {
		names = strings.Split(strings.Trim(n.list, ","), ",")
	}
	return names, n.only
}

// Intersect returns the namespaces that are in both sets.
func (n Namespaces) Intersect(other Namespaces) Namespaces {
	switch {
	case other.All():
		return n
	case !n.only && other.only:
		return other.Intersect(n)
	}
	names, _ := n.Names()
	if n.only {
		return newSet(true, slices.DeleteFunc(names, func(name string) bool { return !other.Has(name) }))
	}
	more, _ := other.Names()
	return newSet(false, append(names, more...))
}

// String returns "all", "none", "a, b" or "all except a, b".
func (n Namespaces) String() string {
	names, only := n.Names()
	switch {
	case n.All():
		return "all"
	case len(names) == 0:
		return "none"
	case only:
		return strings.Join(names, ", ")
	}
	return "all except " + strings.Join(names, ", ")
}

// exceptions is the JSON form of a set that lists what it lacks.
type exceptions struct {
	Except []string `json:"except"`
}

// MarshalJSON returns null for all namespaces, an array of the members, or
// {"except": [...]}.
func (n Namespaces) MarshalJSON() ([]byte, error) {
	names, only := n.Names()
	switch {
	case n.All():
		return []byte("null"), nil
	case only:
		return json.Marshal(append([]string{}, names...))
	}
	return json.Marshal(exceptions{names})
}

// UnmarshalJSON reads what MarshalJSON writes. It rejects other forms, which
// could otherwise be mistaken for all namespaces.
func (n *Namespaces) UnmarshalJSON(data []byte) (err error) {
	data = bytes.TrimSpace(data)
	var names []string
	var e exceptions
	switch {
	case string(data) == "null":
		*n = Namespaces{}
	case json.Unmarshal(data, &names) == nil:
		*n, err = Only(names...)
	case json.Unmarshal(data, &e) == nil && len(e.Except) > 0:
		*n, err = Except(e.Except...)
	default:
		*n, err = None(), errors.New("a set of namespaces must be an array of names")
	}
	return err
}
