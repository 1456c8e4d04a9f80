package caholder

import (
	"errors"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/kvstore"
	"causeway/observe/api"
)

func TestRestoreAfterAgentsHaveStarted(t *testing.T) {
	entriesOf := func(id, app string) []api.BackupEntry {
		i := identity.Identity{Number: identity.Compose(parseID([]byte(id)), 300), Labels: identity.Labels{"app": app}}
		return []api.BackupEntry{
			{Key: ClusterIDKey, Value: []byte(id)},
			{Key: identity.IdentityKey("east", i.Number), Value: identity.EncodeIdentity(i)},
			{Key: identity.LabelsKey("east", i.Labels), Value: identity.EncodeIdentity(i)},
		}
	}
	for _, c := range []struct {
		what     string
		existing []api.BackupEntry
		// keys is the number of identities' keys afterwards, which are all for app.
		keys int
		app  string
	}{
		{"an empty etcd", nil, 2, "saved"},
		{"other labels have the number", entriesOf("7", "running"), 2, "running"},
		{"another cluster ID", entriesOf("9", "running"), 0, ""},
	} {
		for _, overwrite := range []bool{false, true} {
			client, store, _ := start(t)
			ctx := t.Context()
			for _, e := range c.existing {
				if err := store.Put(ctx, e.Key, e.Value); err != nil {
					t.Fatal(err)
				}
			}
			backup := &api.Backup{Version: api.BackupVersion, Cluster: "east", Entries: entriesOf("7", "saved")}
			done, err1 := client.Restore(ctx, backup, overwrite)
			id, err2 := store.Get(ctx, ClusterIDKey)
			stored, err3 := store.List(ctx, kvstore.Prefix+"identities/")
			if err := errors.Join(err1, err2, err3); err != nil || string(id.Value) != "7" || len(done.Other) > 0 ||
				len(stored) != c.keys {
				t.Errorf("%s: ID %s, %d keys, %+v, %v", c.what, id.Value, len(stored), done, err)
			}
			for _, e := range stored {
				if !strings.Contains(string(e.Value), c.app) {
					t.Errorf("%s: %s is %s", c.what, e.Key, e.Value)
				}
			}
		}
	}
}
