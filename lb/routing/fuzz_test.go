package routing

import (
	"encoding/json"
	"maps"
	"slices"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
)

// FuzzDecode checks that an etcd value changes only the row of its key, and keeps
// its access controls when an agent encodes it for the proxy.
func FuzzDecode(f *testing.F) {
	const (
		id      = `"id":{"kind":"K","namespace":"shop","name":"a/b"}`
		filters = `"filters":[{"extendedAuth":{"url":"http://a/${host}$uri"}},{"externalAuth":{}},{"unknown":1}]`
	)
	fuzzdoc.Run(f, []string{
		`{"listeners":{` + id + `,"listeners":[{"name":"a#restricted","port":80,` + filters + `},{"name":"b"}]}}`,
		`{"route":{` + id + `,"rules":[{` + filters + `}]}}`,
		`{"gateway":{` + id + `,"addresses":["192.0.2.1"]}}`,
		`{"gateway":{` + id + `},"users":{"id":{"name":"other"}}}`,
	}, func(t *testing.T, value []byte) {
		for _, table := range []Table{Gateways, ListenerLists, Routes, Certificates, Announcements, Passwords} {
			key := Key{table, ID{"K", "shop", "a/b"}}.String()
			c, err := Decode(key, value)
			if err != nil {
				continue
			}
			var rows map[string]json.RawMessage
			encoded, err := json.Marshal(c)
			if json.Unmarshal(encoded, &rows) != nil || len(rows) != 1 {
				t.Fatalf("it is encoded as %q: %v", encoded, err)
			}
			var again Change
			err = json.Unmarshal(encoded, &again)
			if parsed, _ := ParseKey(key); err != nil || again.Key() != parsed {
				t.Fatalf("%s is not the row %v: %v", encoded, parsed, err)
			}
			lost := c.Route != nil && c.Route.Restricts() && !again.Route.Restricts()
			if c.Listeners != nil {
				for i, l := range c.Listeners.Listeners {
					lost = lost || (l.Restricts() && !again.Listeners.Listeners[i].Restricts())
				}
			}
			if lost {
				t.Errorf("%s has lost an access control", encoded)
			}
		}
	})
}

// FuzzGuardReport checks that a node's report survives a round trip, and that an invalid one
// confirms no guard.
func FuzzGuardReport(f *testing.F) {
	fuzzdoc.Run(f, []string{
		`{"guards":["a","b"],"unguarded":{"b":"the pod uses the host's network"},"other":1}`,
		`{"guards":["a"],"unguarded":["a"]}`,
	}, func(t *testing.T, value []byte) {
		node, report := DecodeGuardReport(ReportsPrefix+"n1", value, false)
		if node != "n1" || report == nil {
			t.Fatalf("the node %q reports %v", node, report)
		}
		if json.Unmarshal(value, new(GuardReport)) != nil && len(report.Guards) > 0 {
			t.Errorf("an invalid report confirms %q", report.Guards)
		}

		stored, _ := json.Marshal(report) // Strings always encode.
		_, again := DecodeGuardReport(ReportsPrefix+"n1", stored, false)
		if !slices.Equal(again.Guards, report.Guards) || !maps.Equal(again.Unguarded, report.Unguarded) {
			t.Errorf("%+v is read back as %+v", report, again)
		}
	})
}
