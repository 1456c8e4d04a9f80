package peering

import (
	"errors"
	"fmt"
	"strings"

	"causeway/internal/scope"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
)

// scopedState precedes the stored state of a peer that has a scope. A record that
// has lost its scope is then rejected as damaged, instead of serving the peer
// without limits.
const scopedState = "scoped-"

// storedState returns the state that a record is stored with.
func storedState(p Peer) State {
	if p.Scope.Limited() && p.State != Left {
		return scopedState + p.State
	}
	return p.State
}

// readState reverses storedState.
func readState(p *Peer) error {
	state, scoped := strings.CutPrefix(string(p.State), scopedState)
	if scoped && !p.Scope.Limited() {
		return errors.New("its state requires a scope, but it has none")
	}
	p.State = State(state)
	return checkScope(p.Scope)
}

// checkScope rejects a scope that a record cannot hold.
func checkScope(s scope.Scope) error {
	for _, set := range []scope.Namespaces{s.Export, s.Import} {
		if names, _ := set.Names(); len(names) > scope.MaxNamespaces {
			return fmt.Errorf("the scope lists %d namespaces; the limit is %d", len(names), scope.MaxNamespaces)
		}
	}
	return nil
}

// readPrefix returns the prefix that the etcd user of a peer with this scope is
// granted.
func readPrefix(s scope.Scope) string {
	if s.Export.All() {
		return kvstore.Prefix
	}
	return etcd.FilteredPrefix
}

// introduces reports whether the peer takes part in introductions. A scope rules
// them out, because they would reveal other peers and connect them without one.
func (p *Peer) introduces() bool { return p.State == Connected && !p.Isolated && !p.Scope.Limited() }

// storedToken is the stored form of a TokenRecord. A token with a scope has its
// hash in ScopedSecret, so that it is invalid without its scope.
type storedToken struct {
	TokenRecord
	ScopedSecret []byte `json:"scopedSecret,omitempty"`
	// Introduce is the opposite of Isolated, which earlier releases left unset by default.
	Introduce bool `json:"introduce,omitempty"`
}

func storeToken(r TokenRecord) storedToken {
	s := storedToken{TokenRecord: r, Introduce: !r.Isolated}
	if r.Scope.Limited() {
		s.ScopedSecret = r.Secret
		s.Secret = nil
	}
	return s
}

func (s storedToken) record() TokenRecord {
	if s.Scope.Limited() {
		s.Secret = s.ScopedSecret
	}

	// Nobody has consented to introductions with an open token of an earlier release,
	// unless it is itself for a cluster that a peer introduces.
	if !s.Introduce && s.UsedBy == "" && s.For == "" {
		s.Isolated = true
	}
	return s.TokenRecord
}
