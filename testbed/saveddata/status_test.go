package saveddata

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"causeway/observe/api"
)

// fieldTypes returns the type of each field of a JSON value, by its path.
func fieldTypes(value any, at string) map[string]string {
	types := map[string]string{}
	if value != nil {
		types[at] = fmt.Sprintf("%T", value)
	}

	switch value := value.(type) {
	case map[string]any:
		for name, field := range value {
			maps.Copy(types, fieldTypes(field, at+"."+name))
		}
	case []any:
		for _, element := range value {
			maps.Copy(types, fieldTypes(element, at+"[]"))
		}
	}
	return types
}

// compareFields requires the saved fields with their types. Those under the optional
// paths may be absent.
func compareFields(saved, now any, optional ...string) (failed error) {
	want := fieldTypes(saved, "")
	got := fieldTypes(now, "")

	for _, field := range slices.Sorted(maps.Keys(want)) {
		isOptional := slices.ContainsFunc(optional, func(path string) bool { return strings.HasPrefix(field, path) })
		if got[field] == want[field] || (got[field] == "" && isOptional) {
			continue
		}
		failed = errors.Join(failed, fmt.Errorf("status has %s of type %q, but had %q", field, got[field], want[field]))
	}
	return failed
}

// "status -o json" prints an api.Status. That must be able to hold all that the last
// release printed in a running mesh.
func TestStatusKeepsItsFields(t *testing.T) {
	saved := readRelease(t, latestVersion(t)).files["listed/status.json"]

	var status api.Status
	check(t, json.Unmarshal(saved, &status))
	check(t, compareFields(decode(t, saved), decode(t, encode(status))))
}

// needPeers are the fields that a node omits while no peer responds.
var needPeers = []string{
	".gossip.clusters[].rttMs", ".gossip.pools[].members[].lastAck", ".gossip.speakers.",
	".peers[].in.from", ".peers[].transit.", ".transit.peers[].",
}

// wantStatusFields checks that the agent also fills the fields.
func (c cluster) wantStatusFields() {
	c.Helper()
	c.await(func() error {
		var now any
		if err := c.list("status", &now); err != nil {
			return err
		}
		return compareFields(decode(c.T, c.files["listed/status.json"]), now, needPeers...)
	})
}
