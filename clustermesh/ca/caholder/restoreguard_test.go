package caholder

import (
	"strings"
	"testing"

	"causeway/kvstore"
	"causeway/kvstore/durable"
	"causeway/kvstore/fake"
	"causeway/policy"
	"causeway/policy/policyset"
)

func TestRestoreKeepsWithdrawnAccess(t *testing.T) {
	client, store, _ := start(t)
	ctx := t.Context()
	layout := policyset.Layout("east")
	layout.Summarize = func(c durable.Copy) kvstore.Op { return policyset.LocalNamespaces("east", c) }
	set := durable.New(durable.Config{Layout: layout, Store: store})
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	put := func(kind, name string, local bool) kvstore.Op {
		d := policy.Document{Cluster: "east", Kind: kind, Name: name, Local: local}
		return kvstore.Op{Kind: kvstore.OpPut, Key: policiesPrefix + d.Path(), Value: d.Encode()}
	}
	hide := func(names ...string) kvstore.Op {
		value := policy.LocalNamespaces("east", names).Encode()
		return kvstore.Op{Kind: kvstore.OpPut, Key: policy.LocalNamespacesKey("east"), Value: value}
	}
	change := func(ops ...kvstore.Op) {
		values := map[string][]byte{}
		for _, op := range ops {
			values[strings.TrimPrefix(op.Key, policiesPrefix)] = op.Value
		}
		must(set.Change(ctx, values))
	}
	has := func(op kvstore.Op) bool {
		entry, _ := store.Get(ctx, op.Key)
		return string(entry.Value) == string(op.Value)
	}
	consent := put(policy.KindConsent, "west", false)
	allow := put(policy.KindCiliumClusterwide, "allow", false)
	change(consent, allow, put(policy.KindNamespace, "shop", false), put(policy.KindNamespace, "vault", true))
	backup, err := client.Backup(ctx)
	must(err)
	restore := func(accepted bool, notes ...string) {
		t.Helper()
		done, err := client.Restore(ctx, backup, true)
		must(err)
		if has(consent) != accepted || !has(allow) || len(done.Notes) != len(notes) {
			t.Fatalf("accepted: %t; policy restored: %t; notes: %q", has(consent), has(allow), done.Notes)
		}
		for i, note := range notes {
			if !strings.Contains(done.Notes[i], note) {
				t.Errorf("restore says %q, want %q", done.Notes[i], note)
			}
		}
	}

	hidden := put(policy.KindNamespace, "shop", true)
	change(kvstore.Op{Key: consent.Key}, kvstore.Op{Key: allow.Key}, hidden)

	done, err := client.Restore(ctx, backup, false)
	must(err)
	if notes := strings.Join(done.Notes, "\n"); has(allow) || !strings.Contains(notes, "stay deleted: "+policy.KindCiliumClusterwide+"/allow;") {
		t.Errorf("policy restored: %t; notes: %s", has(allow), notes)
	}

	restore(false, "shop stays hidden", "policy accept west", "NetworkPolicy/allow")
	if !has(hidden) || !has(hide("shop", "vault")) {
		t.Error("the restore has revealed a namespace")
	}
	backup.Options.Widen = true
	restore(true, "shop stays hidden", "Consent/west")

	backup.Options.Widen = false
	store.(*fake.Memory).Wipe()
	restore(true)
}
