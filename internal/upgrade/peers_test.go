package upgrade_test

import (
	"bytes"
	"reflect"
	"testing"
	"time"

	"causeway/internal/intent"
	"causeway/internal/scope"
	"causeway/internal/upgrade"
	"causeway/kvstore"
)

const (
	peersPrefix   = kvstore.PrivatePrefix + "peers/"
	intentsPrefix = kvstore.PrivatePrefix + "holders/intent/"
)

func upgradedIntent(t *testing.T, stored intent.Intent, record []byte, now time.Time) intent.Intent {
	t.Helper()
	data, err := upgrade.PeerIntent(encode(t, stored), record, now)
	if err != nil {
		t.Fatal(err)
	}
	return decode[intent.Intent](t, data)
}

func TestPeerIntents(t *testing.T) {
	type listed struct {
		Name  string
		Scope scope.Scope
	}

	eachRelease(t, "listed/peers.json", func(t *testing.T, r release) {
		records := r.keys(t, peersPrefix)
		intents := r.keys(t, intentsPrefix)
		for _, peer := range decode[[]listed](t, r.read(t, "listed/peers.json")) {
			stored := intent.Intent{Peer: peer.Name}
			if intents[peer.Name] != nil {
				stored = decode[intent.Intent](t, intents[peer.Name])
			}
			record := decode[struct {
				User       string
				Restricted bool
				Relay      *bool
			}](t, records[peer.Name])

			got := upgradedIntent(t, stored, records[peer.Name], time.Now())
			link := got.Link.Value
			if link.State != intent.Active || link.User != record.User || link.Restricted != record.Restricted {
				t.Errorf("%s has the link %+v, but the record %+v", peer.Name, link, record)
			}
			if got.Scope() != peer.Scope || !reflect.DeepEqual(got.Relay.Value, record.Relay) {
				t.Errorf("%s has the decisions %s, but was listed with %s", peer.Name, encode(t, got), peer.Scope)
			}
			if intents[peer.Name] != nil && !reflect.DeepEqual(got, stored) {
				t.Errorf("the current intent %+v has become %+v", stored, got)
			}
		}
	})
}

// After a rollback, the old release narrows a scope in the record alone. The wider intent
// must not come back.
func TestPeerIntentAfterARollback(t *testing.T) {
	r := release("testdata/0.5.0")
	stored := decode[intent.Intent](t, r.keys(t, intentsPrefix)["north"])
	record := bytes.Replace(r.keys(t, peersPrefix)["north"], []byte(`"export":["default"]`), []byte(`"export":[]`), 1)

	got := stored.Merge(upgradedIntent(t, stored, record, time.Now()))
	if want := (scope.Scope{Export: scope.None(), Import: stored.Import.Value}); got.Scope() != want {
		t.Errorf("the scope is %s, want %s", got.Scope(), want)
	}
}
