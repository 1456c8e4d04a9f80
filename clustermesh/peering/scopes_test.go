package peering

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
	"causeway/internal/scope"
	"causeway/kvstore"
	"causeway/policy"
)

func exporting(t testing.TB, names ...string) scope.Scope {
	return scope.Scope{Export: mustGet[scope.Namespaces](t)(scope.Only(names...))}
}

// visibleAt returns a function that lists the namespaces of the Services that c
// reads in a peer's etcd, with the certificate from its record.
func (c *cluster) visibleAt(peer *cluster) func() string {
	record := c.peer(peer.Self.Cluster)
	store := peer.dial(peer.authority, pki.Pair{Cert: []byte(record.Cert), Key: []byte(record.Key)})
	return func() string {
		entries, err := store.List(c.t.Context(), kvstore.Prefix+"services/")
		if err != nil {
			return err.Error()
		}
		var namespaces []string
		for _, e := range entries {
			namespaces = append(namespaces, strings.Split(e.Key, "/")[4])
		}
		return strings.Join(namespaces, " ")
	}
}

func TestScopesLimitWhatPeersRead(t *testing.T) {
	t.Parallel()
	east := newEtcdCluster(t, "east", 1)
	west := newEtcdCluster(t, "west", 2)
	for _, c := range []*cluster{east, west} {
		for _, namespace := range []string{"db", "web"} {
			key := kvstore.Prefix + "services/" + c.Self.Cluster + "/" + namespace + "/shop"
			must(t, c.Store.Put(t.Context(), key, []byte("{}")))
		}
	}
	token := east.token(tokens.Options{Scope: exporting(t, "web")})
	if e, err := west.connect(token, ConnectOptions{Scope: exporting(t, "db")}); err != nil {
		t.Fatalf("%v\n%s", err, e)
	}
	ofEast := west.visibleAt(east)
	ofWest := east.visibleAt(west)
	if a, b := ofEast(), ofWest(); a != "web" || b != "db" {
		t.Fatalf("west sees %q of east, and east %q of west", a, b)
	}
	if !east.peer("west").Isolated || !west.peer("east").Isolated {
		t.Error("a scoped connection takes part in introductions")
	}
	for _, step := range []struct {
		to   scope.Scope
		want string
	}{{scope.Scope{}, "db web"}, {exporting(t, "db"), "db"}, {exporting(t), ""}} {
		must(t, east.SetScope(t.Context(), "west", step.to))
		testenv.Eventually(t, "west sees "+step.to.Export.String(), func() bool { return ofEast() == step.want })
	}
	if err := east.SetScope(t.Context(), "north", scope.Scope{}); err == nil {
		t.Error("set the scope of a cluster that is not a peer")
	}
}

func TestScopesThatCannotBeEnforcedAreRejected(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	east := newCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	// These stores cannot filter, like an external etcd.
	export := exporting(t, "web")
	imports := scope.Scope{Import: exporting(t, "web").Export}
	_, tokenErr := east.CreateToken(ctx, tokens.Options{Scope: export})
	_, connectErr := west.connect(east.token(tokens.Options{}), ConnectOptions{Scope: export})
	west.mustConnect(east)
	for _, err := range []error{tokenErr, connectErr, east.SetScope(ctx, "west", export)} {
		if !errors.Is(err, peerstore.ErrScopeUnsupported) || !strings.Contains(err.Error(), "external etcd") {
			t.Errorf("got %v", err)
		}
	}
	must(t, east.SetScope(ctx, "west", imports))
}

// A record or token that loses its scope must not be valid without it.
func TestScopedRecordsHaveTheirOwnStoredForm(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	limited := scope.Scope{Import: scope.None()}
	if e, err := west.connect(east.token(tokens.Options{Scope: limited}), ConnectOptions{}); err != nil {
		t.Fatalf("%v\n%s", err, e)
	}
	if p := east.peer("west"); p.State != records.Connected || p.Scope != limited {
		t.Fatalf("the record has state %s and scope %v", p.State, p.Scope)
	}
	for _, prefix := range []string{records.PeersPrefix, tokens.KeyPrefix} {
		entries := mustGet[[]kvstore.Entry](t)(east.Store.List(t.Context(), prefix))
		var stored struct {
			State  records.State
			Secret []byte
		}
		if len(entries) != 1 || json.Unmarshal(entries[0].Value, &stored) != nil ||
			stored.State == records.Connected || stored.Secret != nil {
			t.Errorf("one of %d records under %s has the unscoped form", len(entries), prefix)
		}
	}
}

func TestRecordOfAnotherConnectionGrantsNothing(t *testing.T) {
	record := []byte(`{"user":"peer-west-aaaaaaaa"}`)
	for name, c := range map[string]struct {
		record []byte
		want   bool
	}{"own": {record, false}, "missing": {nil, true}, "damaged": {record[1:], true}} {
		got := (peerstore.ReadFilter{}).Compile("peer-west-aaaaaaaa", [][]byte{c.record, nil}).Provisional
		if got != c.want {
			t.Errorf("%s record: provisional is %t", name, got)
		}
	}
	if !(peerstore.ReadFilter{}).Compile("peer-west-bbbbbbbb", [][]byte{record, nil}).Provisional {
		t.Error("a new user gets the scope of the previous connection")
	}
}

func TestUserOfAnEarlierConnectionGetsTheScope(t *testing.T) {
	record := []byte(`{"user":"peer-west-aaaaaaaa","scope":{"export":["web"]}}`)
	s := peerstore.ReadFilter{Cluster: "east"}.Compile("peer-west-bbbbbbbb", [][]byte{record, nil})
	if _, visible := s.Admit(kvstore.Prefix+"services/east/vault/db", []byte("{}")); visible || s.Within != "" {
		t.Error("it reads everything")
	}
}

func TestUnscopedPeerReadsOnlyItsPolicies(t *testing.T) {
	record := []byte(`{"user":"peer-west-aaaaaaaa"}`)
	s := peerstore.ReadFilter{Cluster: "east"}.Compile("peer-west-aaaaaaaa", [][]byte{record, nil})

	for share, want := range map[string]bool{"north": false, "north, west": true, "*": true} {
		d := policy.Document{Cluster: "east", Kind: policy.KindNetworkPolicy, Namespace: "a", Name: "b", Share: share}
		key := policy.ExportPrefix("east") + d.Path()
		if _, visible := s.Admit(key, d.Encode()); visible != want || !strings.HasPrefix(key, s.Within) {
			t.Errorf("a policy that is shared with %s is visible: %t, with a filter for %q", share, visible, s.Within)
		}
	}
}

func TestIntroductionDoesNotLiftAScope(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	north := newCluster(t, "north", 3)
	limited := scope.Scope{Import: scope.None()}
	north.mustConnect(east)
	if e, err := west.connect(east.token(tokens.Options{Scope: limited}), ConnectOptions{}); err != nil {
		t.Fatalf("%v\n%s", err, e)
	}
	must(t, second(west.Disconnect(t.Context(), "east", false)))
	e, err := west.connect(north.token(tokens.Options{}), ConnectOptions{Widen: true})
	if err != nil || !strings.Contains(e.String(), "had a scope for west") {
		t.Errorf("%v\n%s", err, e)
	}
	if p := east.peer("west"); p.State != records.Left || p.Scope != limited {
		t.Errorf("the record has state %s and scope %v", p.State, p.Scope)
	}
}
