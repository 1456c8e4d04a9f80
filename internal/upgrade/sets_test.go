package upgrade_test

import (
	"maps"
	"reflect"
	"strings"
	"testing"

	"causeway/internal/upgrade"
	"causeway/kvstore"
	"causeway/kvstore/durable"
)

const (
	policiesPrefix = kvstore.PrivatePrefix + "policy/declared/"
	gatewaysPrefix = kvstore.PrivatePrefix + "gateway/objects/"
)

// valuesOf returns the keys of a set without its metadata.
func valuesOf(keys map[string][]byte) map[string][]byte {
	values := maps.Clone(keys)
	maps.DeleteFunc(values, func(key string, _ []byte) bool { return strings.HasPrefix(key, "mark") })
	return values
}

func parseSet(keys map[string][]byte) durable.Copy {
	var entries []kvstore.Entry
	for key, value := range keys {
		entries = append(entries, kvstore.Entry{Key: key, Value: value})
	}
	return durable.Layout{}.Parse(entries)
}

func TestDurableSets(t *testing.T) {
	eachRelease(t, "state/policies.json", func(t *testing.T, r release) {
		for prefix, deleted := range map[string]string{
			policiesPrefix: "NetworkPolicy/default/deleted", gatewaysPrefix: "HTTPRoute/default/deleted",
		} {
			saved := r.keys(t, prefix)
			if len(saved) == 0 && prefix == gatewaysPrefix {
				continue // The release has no gateways.
			}

			// The release has deleted an object, and a node that was down has missed that.
			stale := durable.Copy{Entries: map[string]durable.Entry{deleted: {Value: []byte("{}"), Version: 1}}}
			if got, want := stale.Merge(parseSet(saved)).Values(), valuesOf(saved); !reflect.DeepEqual(got, want) {
				t.Errorf("%s has\n%s\nwant\n%s", prefix, got, want)
			}

			once := upgrade.DurableSet(saved, 2)
			if twice := upgrade.DurableSet(once, 3); !reflect.DeepEqual(once, twice) {
				t.Errorf("a second conversion changes %s from\n%s\nto\n%s", prefix, once, twice)
			}
		}
	})
}

// After a rollback, the old release changes values and the mark, but leaves the stamps.
func TestDurableSetAfterARollback(t *testing.T) {
	const edited, removed, same = "Consent//west", "Namespace//web", "CiliumCIDRGroup//offices"
	keys := release("testdata/0.6.0").keys(t, policiesPrefix)
	before := parseSet(keys)
	version := before.Version() + 1000

	keys[edited] = []byte("edited")
	delete(keys, removed)
	keys["mark"] = encode(t, map[string]int64{"version": version})
	after := before.Merge(parseSet(keys))

	if got, want := after.Values(), valuesOf(keys); !reflect.DeepEqual(got, want) {
		t.Errorf("the set has\n%s\nwant\n%s", got, want)
	}
	if after.Entries[edited].Version != version || after.Entries[same].Version != before.Entries[same].Version {
		t.Errorf("only the edited entry should have version %d: %v", version, after.Entries)
	}
}
