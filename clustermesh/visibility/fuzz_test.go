package visibility

import (
	"cmp"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/internal/scope"
	"causeway/policy"
)

func FuzzAdmit(f *testing.F) {
	const address = `{"ip":"10.1.1.2","identity":65792,"node":"n","endpoint":"shop/web","incarnation":1}`
	f.Add(identity.AddressesPrefix("east")+"10.1.1.2", []byte(address))
	f.Add(identity.IdentityKey("east", 65792), []byte(`{"id":65792,"labels":{"`+identity.NamespaceLabel+`":"shop"}}`))
	d := policy.Document{Cluster: "east", Kind: "NetworkPolicy", Namespace: "shop", Name: "p", Share: "*"}
	f.Add(policy.ExportPrefix("east")+d.Path(), d.Encode())
	for _, at := range []string{"2026-01-01T00:00:00Z", "0000-01-01T00:00:00+01:00"} {
		f.Add(identity.SyncedKey("east", "n"), []byte(`{"at":"`+at+`","node":"n","departed":[{"ip":"10.1.1.2"}]}`))
	}
	export, _ := scope.Only("shop")
	f.Fuzz(func(t *testing.T, key string, value []byte) {
		shown, visible := View{Peer: "west", Export: export}.Admit(key, value)
		a, notAddress := identity.DecodeAddress(key, shown)
		id, notIdentity := identity.DecodeIdentity(key, shown)
		d, _ := policy.DecodeDocument("east", strings.TrimPrefix(key, policy.ExportPrefix("east")), shown)
		if visible && ((notAddress == nil && !strings.HasPrefix(a.Endpoint+"/", "shop/")) ||
			(notIdentity == nil && id.Labels[identity.NamespaceLabel] != "shop") ||
			(key == policy.ExportPrefix("east")+d.Path() && cmp.Or(d.Namespace, "shop") != "shop")) {
			t.Errorf("the peer sees %q: %s", key, shown)
		}

		if kind, _ := splitKey(key); kind == "synced" && len(identity.DecodeNodeMarker(shown).Departed) > 0 {
			t.Errorf("the peer sees former pods: %s", shown)
		}
	})
}
