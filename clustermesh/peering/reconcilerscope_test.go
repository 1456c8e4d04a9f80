package peering

import (
	"errors"
	"strings"
	"testing"

	"causeway/clustermesh/peering/declaration"
	"causeway/internal/scope"
)

func (c *declaring) declareScope(peer string, s scope.Scope) {
	c.declared.mu.Lock()
	defer c.declared.mu.Unlock()
	d := c.declared.all[peer]
	d.Scope, d.Version = s, s.String()
	c.declared.all[peer] = d
}

func TestDeclarationChangesTheScopeInPlace(t *testing.T) {
	east := newDeclaring(t, "east", 1)
	west := newDeclaring(t, "west", 2)
	east.mustConnect(west.cluster)
	user := east.peer("west").User
	limited := scope.Scope{Import: scope.None()}
	limit := func(s *scope.Scope) { *s = limited }
	if _, err := east.holder.EditScope(t.Context(), "west", limit); err != nil {
		t.Fatal(err)
	}
	want := func(when string, s scope.Scope) {
		t.Helper()
		if p := east.peer("west"); p.Scope != s || p.User != user {
			t.Errorf("%s: the scope is %q and the user %s, want %q and %s", when, p.Scope, p.User, s, user)
		}
	}

	declareBoth(east, west)
	east.want("west", declaration.ReasonScopeNotApplied, "import none")
	want("after adoption by a Peering without a scope", limited)

	east.declareScope("west", limited)
	east.want("west", declaration.ReasonConnected, "import none")
	_, err := east.holder.EditScope(t.Context(), "west", limit)
	if err == nil || !strings.Contains(err.Error(), "spec.export") {
		t.Errorf("EditScope of a declared peer: %v", err)
	}

	east.declareScope("west", scope.Scope{})
	east.want("west", declaration.ReasonConnected, "")
	want("after the scope was removed from the Peering", scope.Scope{})
}

func TestOmittedImportOfADeclarationWidensNothing(t *testing.T) {
	shop := mustGet[scope.Namespaces](t)(scope.Only("shop"))
	for name, tc := range map[string]struct {
		earlier, want scope.Namespaces
		disconnect    bool
		reason        string
	}{
		"adopts an import of all": {want: shop, reason: declaration.ReasonConnected},
		"adopts an import of none": {
			earlier: scope.None(), want: scope.None(), reason: declaration.ReasonScopeNotApplied,
		},
		"inherits an import of none": {
			earlier: scope.None(), want: scope.None(), disconnect: true, reason: declaration.ReasonScopeNotApplied,
		},
	} {
		// Either cluster may be the one that joins.
		for _, names := range [][2]string{{"east", "west"}, {"west", "east"}} {
			t.Run(name+" in "+names[0], func(t *testing.T) {
				own := newDeclaring(t, names[0], 1)
				other := newDeclaring(t, names[1], 2)
				peer := names[1]
				own.mustConnect(other.cluster)
				must(t, own.SetScope(t.Context(), peer, scope.Scope{Import: tc.earlier}))
				if tc.disconnect {
					must(t, second(own.Disconnect(t.Context(), peer, false)))
					must(t, second(other.Disconnect(t.Context(), names[0], false)))
				}

				declareBoth(own, other)
				own.declared.mu.Lock()
				d := own.declared.all[peer]
				// The export is left out, because this store cannot filter.
				d.Scope = scope.Scope{Import: shop}
				d.ImportOmitted = true
				own.declared.all[peer] = d
				own.declared.mu.Unlock()

				own.round()
				other.round()
				own.want(peer, tc.reason, "import "+tc.want.String())
				if got := own.peer(peer).Scope.Import; got != tc.want {
					t.Errorf("the import is %s, want %s", got, tc.want)
				}
			})
		}
	}
}

func TestDeclarationOfANewerReleaseWidensNothing(t *testing.T) {
	east := newDeclaring(t, "east", 1)
	west := newDeclaring(t, "west", 2)
	addUnknownField := func() {
		east.declared.mu.Lock()
		defer east.declared.mu.Unlock()
		d := east.declared.all["west"]
		d.Unknown = errors.New("spec.ports is unknown")
		east.declared.all["west"] = d
	}

	declareBoth(east, west)
	addUnknownField()
	west.round()
	east.want("west", declaration.ReasonInvalidSpec, "spec.ports")
	if id := east.standings["west"].PeerID; id != 0 {
		t.Errorf("it has connected with cluster %d", id)
	}

	importing := func(names ...string) scope.Scope {
		only, err := scope.Only(names...)
		if err != nil {
			t.Fatal(err)
		}
		return scope.Scope{Import: only}
	}
	limited := importing("pay", "shop")
	declareBoth(east, west)
	east.declareScope("west", limited)
	converge(t, east, west)

	east.declareScope("west", scope.Scope{})
	addUnknownField()
	east.want("west", declaration.ReasonInvalidSpec, "only edits that narrow the scope apply, because spec.ports")
	if got := east.peer("west").Scope; got != limited {
		t.Errorf("the scope has become %q", got)
	}

	east.declareScope("west", importing("admin", "shop"))
	addUnknownField()
	east.want("west", declaration.ReasonInvalidSpec, "spec.ports")
	if got := east.peer("west").Scope; got != importing("shop") {
		t.Errorf("after admin replaced pay, the scope is %q", got)
	}
}
