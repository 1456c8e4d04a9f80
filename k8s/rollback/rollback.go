// Package rollback finds what a cluster uses that the previous version lacks. The rules
// for objects derive from the tables in internal/annotations and internal/kinds.
package rollback

import (
	"slices"

	"causeway/internal/phrase"
)

// Unchecked describes the uses that leave no trace in the cluster.
const Unchecked = "Linux hosts, and the other fixes that it undoes (see docs/use/upgrade.md)"

// maxNamed limits the objects that a Loss names.
const maxNamed = 5

// A Loss is a feature in use that a rollback would break.
type Loss struct {
	Feature string `json:"feature"`
	// Users names the first few of the Count objects, nodes or options that use it.
	Users []string `json:"users"`
	Count int      `json:"count"`
	// Effect is what would happen, and Fix how to prepare.
	Effect string `json:"effect"`
	Fix    string `json:"fix"`
	// Fatal is true if the loss cannot be accepted: pods would not start, or an access
	// control would fail open.
	Fatal bool `json:"fatal,omitempty"`
}

// UsedBy lists the users.
func (l Loss) UsedBy() string {
	return phrase.SomeOf(l.Users, l.Count)
}

// Losses has one Loss per feature.
type Losses []Loss

// Add records a user of a feature.
func (all *Losses) Add(kind Loss, user string) {
	i := slices.IndexFunc(*all, func(l Loss) bool { return l.Feature == kind.Feature })
	if i < 0 {
		i, *all = len(*all), append(*all, kind)
	}
	l := &(*all)[i]
	l.Count++
	if l.Count <= maxNamed {
		l.Users = append(l.Users, user)
	}
}

// Fatal reports whether any loss is fatal.
func (all Losses) Fatal() bool { return slices.ContainsFunc(all, func(l Loss) bool { return l.Fatal }) }
