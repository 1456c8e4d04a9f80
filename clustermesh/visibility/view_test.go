package visibility

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/scope"
	"causeway/kvstore"
	"causeway/kvstore/fake"
	"causeway/lb"
	"causeway/policy"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func slice(namespace string, endpoints ...string) (key, value string) {
	s := lb.Slice{
		Cluster: "east", ClusterID: 1, Service: lb.Name{Namespace: namespace, Name: "shop"}, Slice: "_shop",
		Incarnation: 1, Sequence: 1, Ports: []lb.BackendPort{{Protocol: l4.TCP, Port: 80}},
	}
	for i, endpoint := range endpoints {
		address := netip.AddrFrom4([4]byte{10, 1, 1, byte(5 + i)})
		s.Backends = append(s.Backends, lb.SliceBackend{Address: address, Endpoint: endpoint})
	}
	return s.Key(), string(lb.EncodeSlice(s))
}

func document(kind, namespace, name, share string) (key, value string) {
	d := policy.Document{Cluster: "east", Kind: kind, Namespace: namespace, Name: name, Share: share}
	return policy.ExportPrefix("east") + d.Path(), string(d.Encode())
}

// entriesOf returns an entry of each kind that belongs to a namespace.
func entriesOf(namespace string) map[string]string {
	pod := fmt.Sprintf(`{"endpoint":"%s/pod-1"}`, namespace)
	labels := fmt.Sprintf(`{"labels":{%q:%q}}`, identity.NamespaceLabel, namespace)
	n := len(namespace) // differs between the namespaces of these tests
	all := map[string]string{}
	add := func(key, value string) { all[key] = value }
	add(fmt.Sprint(kvstore.Prefix, "addresses/east/10.1.1.", n), pod)
	add(fmt.Sprint(kvstore.Prefix, "claims/east/node1/10.1.1.", n), pod)
	add(fmt.Sprint(kvstore.Prefix, "identities/east/ids/", n), labels)
	add(fmt.Sprint(kvstore.Prefix, "identities/east/labels/", n), labels)
	add(fmt.Sprint(kvstore.Prefix, "clusterips/east/100.64.0.", n), namespace+"/shop")
	add(kvstore.Prefix+"services/east/"+namespace+"/shop", "{}")
	add(kvstore.Prefix+"identities/east/dns/"+namespace+"/Service/shop", "{}")
	add(slice(namespace, namespace+"/pod-1"))
	add(document(policy.KindNamespace, "", namespace, ""))
	add(document(policy.KindNetworkPolicy, namespace, "allow", "*"))
	return all
}

var (
	scoped    = View{Peer: "west", Export: must(scope.Only("web"))}
	annotated = View{Peer: "west", Global: must(scope.Except("secret"))}
)

func TestEntriesFollowTheirNamespace(t *testing.T) {
	both := View{Peer: "west", Export: must(scope.Only("web", "secret")), Global: annotated.Global}
	for name, v := range map[string]View{"scope": scoped, "annotation": annotated, "both": both} {
		for namespace, want := range map[string]bool{"web": true, "secret": false} {
			for key, value := range entriesOf(namespace) {
				if shown, got := v.Admit(key, []byte(value)); got != want || (got && string(shown) != value) {
					t.Errorf("%s: %s is visible: %t", name, key, got)
				}
			}
		}
	}
}

func TestEntriesWithoutNamespace(t *testing.T) {
	check := func(withScope, withAnnotation bool) func(key, value string) {
		return func(key, value string) {
			t.Helper()
			if _, got := scoped.Admit(key, []byte(value)); got != withScope {
				t.Errorf("with a scope, %s = %s is visible: %t", key, value, got)
			}
			if _, got := annotated.Admit(key, []byte(value)); got != withAnnotation {
				t.Errorf("with the annotation, %s = %s is visible: %t", key, value, got)
			}
		}
	}
	for _, key := range []string{
		"cluster", "heartbeat", "nodes/east/node1", "numbers/east/1", "synced/east/_services",
		"identities/east/drain", "identities/east/trust-bundle", "identities/east/dns/_/NameServer/default",
	} {
		check(true, true)(kvstore.Prefix+key, "{}")
	}
	for _, key := range []string{
		"future/east/web/x", "identities/east/future", "identities/east/refs/300/node1", "addresses/east/10.1.1.5",
		"identities/east/ids/300",
	} {
		check(false, true)(kvstore.Prefix+key, "{}")
	}
	check(true, true)(document(policy.KindCiliumClusterwide, "", "all", "north, west"))
	check(false, true)(document(policy.KindCiliumClusterwide, "", "all", "*"))
	check(false, false)(document(policy.KindNetworkPolicy, "web", "other", "north"))
	check(false, false)(policy.LocalNamespacesKey("east"), "{}")
}

func TestUnscopedPeerLacksOnlyOthersPolicies(t *testing.T) {
	v := View{Peer: "west"}
	for key, value := range entriesOf("web") {
		if shown, visible := v.Admit(key, []byte(value)); !visible || string(shown) != value {
			t.Errorf("%s is hidden or changed", key)
		}
	}

	for share, want := range map[string]bool{"north": false, "west": true, "*": true} {
		for kind, namespace := range map[string]string{policy.KindCiliumClusterwide: "", policy.KindNetworkPolicy: "web"} {
			key, value := document(kind, namespace, "deny", share)
			if _, visible := v.Admit(key, []byte(value)); visible != want {
				t.Errorf("a %s that is shared with %s is visible: %t", kind, share, visible)
			}
		}
	}
}

func TestBackendsOfHiddenNamespacesAreRemoved(t *testing.T) {
	key, value := slice("web", "secret/db-1", "web/pod-1", "")
	shown, visible := scoped.Admit(key, []byte(value))
	s, err := lb.DecodeSlice(key, shown)
	if !visible || err != nil || len(s.Backends) != 2 || strings.Contains(string(shown), "secret") {
		t.Errorf("got %s, %t, %v", shown, visible, err)
	}
	key, value = slice("web", "secret/db-1")
	if _, visible := scoped.Admit(key, []byte(value)); visible {
		t.Error("a slice with only hidden backends is visible")
	}
}

func TestList(t *testing.T) {
	store := fake.NewMemory()
	defer store.Close()
	put := func(key, value string) { must(0, store.Put(t.Context(), key, []byte(value))) }
	for _, namespace := range []string{"web", "secret", "local"} {
		for key, value := range entriesOf(namespace) {
			put(key, value)
		}
	}
	put(kvstore.Prefix+"nodes/east/node1", "{}")
	put(policy.LocalNamespacesKey("east"), string(policy.LocalNamespaces("east", []string{"local"}).Encode()))
	got := fmt.Sprint(must(List(t.Context(), store, "east", "west", must(scope.Only("web", "local")))))
	if want := "{web [local] [web] [web/shop] [web/pod-1] [NetworkPolicy web/allow] [] 1 1}"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
