package saveddata

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// A fact is a part of a listing that must be the same as when it was saved.
type fact struct {
	listing string
	// path leads to the elements, through objects' fields and all arrays.
	path string
	// cluster, if set, selects the elements of one cluster.
	cluster string
	// fields are those that do not depend on running pods or peers. Empty means all.
	fields string
	// file is the state file that has the fact too, if the release wrote that file.
	file     string
	inBackup bool
}

// facts are about the saved cluster itself.
var facts = []fact{
	{listing: "services", path: "declared", cluster: Cluster, file: "last-known/cluster-east", inBackup: true},
	{listing: "exposed", fields: "service ports labels health export", file: "host-services.json"},
	{listing: "identities", cluster: Cluster, inBackup: true},
	{
		listing: "policies", path: "policies", cluster: Cluster, fields: "kind namespace name version",
		file: "policies.json", inBackup: true,
	},
	{listing: "policies", path: "accepted", file: "policies.json", inBackup: true},
	{listing: "status", path: "formerPeers", file: "peers/_intent/intent.json", inBackup: true},
	{listing: "status", path: "drained", file: "cluster-drain.json"},
	{listing: "status", path: "gossip.nodes", cluster: Cluster, fields: "node draining", file: "drained"},
	{listing: "tokens", fields: "id state isolated scope usedBy"},
	{listing: "gateways", path: "gateways", file: "gateway-objects.json", inBackup: true},
	{
		listing: "gateways", path: "routes", fields: "kind namespace name hostnames",
		file: "gateway-objects.json", inBackup: true,
	},
	{listing: "gateways", path: "serviceRoutes", file: "gateway-objects.json", inBackup: true},
	{listing: "global-dns", path: "names", fields: "name", file: "gateway-objects.json", inBackup: true},
	{listing: "credentials", path: "nodes", fields: "node state user revoked"},
	{listing: "credentials", path: "groupTokens", fields: "name removeAfterSeconds"},
	{listing: "keyring", path: "keys", fields: "fingerprint primary", file: "../gossip.key", inBackup: true},
	{listing: "svids", path: "bundles", cluster: Cluster, fields: "trustDomain"},
}

// peerFacts are the peers, and the node's copy of what they publish.
var peerFacts = []fact{
	{
		listing: "peers", fields: "name id since aliases scope labels path storeEndpoints endpoints certExpires",
		file: "peers/west/record.json", inBackup: true,
	},
	{listing: "relays", fields: "name", file: "peers/north/record.json", inBackup: true},
	{listing: "services", path: "declared", cluster: "west", file: "last-known/cluster-west"},
	{listing: "identities", cluster: "west", file: "last-known/cluster-west"},
	{listing: "policies", path: "policies", cluster: "west", fields: "kind namespace name", file: "last-known/cluster-west"},
}

func (f fact) String() string {
	return strings.Join(strings.Fields(Listings[f.listing]+" "+f.path+" "+f.cluster), " ")
}

// elements returns the fact's part of a listing.
func (f fact) elements(listing any) []any {
	var selected []any
	for _, element := range follow(listing, strings.FieldsFunc(f.path, func(r rune) bool { return r == '.' })) {
		object, isObject := element.(map[string]any)
		if f.cluster != "" && object["cluster"] != f.cluster {
			continue
		}
		if isObject && f.fields != "" {
			object = maps.Clone(object)
			maps.DeleteFunc(object, func(name string, _ any) bool { return !slices.Contains(strings.Fields(f.fields), name) })
			element = object
		}
		selected = append(selected, element)
	}
	return selected
}

func follow(value any, path []string) (found []any) {
	if array, isArray := value.([]any); isArray {
		for _, element := range array {
			found = append(found, follow(element, path)...)
		}
		return found
	}

	if value == nil {
		return nil
	}
	if len(path) == 0 {
		return []any{value}
	}
	object, _ := value.(map[string]any)
	return follow(object[path[0]], path[1:])
}

// compare requires the saved elements and no others, so that what was deleted stays so.
func (f fact) compare(saved, now any) error {
	want := f.elements(saved)
	got := f.elements(now)

	for _, element := range want {
		if !slices.ContainsFunc(got, func(candidate any) bool { return covers(candidate, element) }) {
			return fmt.Errorf("%v lacks %s: it has %s", f, encode(element), encode(got))
		}
	}
	// A release that listed none may have lacked the field.
	if len(want) > 0 && len(got) != len(want) {
		return fmt.Errorf("%v has %s, but had only %s", f, encode(got), encode(want))
	}
	return nil
}

// covers reports whether two JSON values are equal, apart from fields that were added.
func covers(now, saved any) bool {
	switch saved := saved.(type) {
	case map[string]any:
		object, isObject := now.(map[string]any)
		for name, field := range saved {
			if !covers(object[name], field) {
				return false
			}
		}
		return isObject
	case []any:
		array, isArray := now.([]any)
		return isArray && slices.EqualFunc(array, saved, covers)
	}
	return now == saved
}

func encode(value any) []byte {
	text, _ := json.Marshal(value) // It was decoded from JSON.
	return text
}
