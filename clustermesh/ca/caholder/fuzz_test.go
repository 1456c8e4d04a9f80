package caholder

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/gossipkeys"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/dev/testenv/fuzzdoc"
	"causeway/kvstore/fake"
	"causeway/observe/api"
	"causeway/policy"
)

// FuzzRestore checks that a backup is either restored, or changes nothing.
func FuzzRestore(f *testing.F) {
	ca, err := pki.NewAuthority("east", time.Now())
	if err != nil {
		f.Fatal(err)
	}
	// Values are plain JSON here: mutations of base64 would rarely be valid.
	const rest = `{"version":1,"cluster":"east","clusterID":1,"intents":[{"peer":"west"}],"values":{%q:%s}}`
	ring, _ := json.Marshal(gossipkeys.StoredRing{At: 5, Keys: [][]byte{make([]byte, 32)}})
	fuzzdoc.Run(f, []string{
		fmt.Sprintf(rest, gossipkeys.RingKey, ring),
		fmt.Sprintf(rest, gossipkeys.RingKey, "[]"),
		fmt.Sprintf(rest, ClusterIDKey, "2"),
		fmt.Sprintf(rest, castore.Key, `{"cert":"","key":""}`),
		fmt.Sprintf(rest, policiesPrefix+"mark", `{"version":3}`),
		fmt.Sprintf(rest, policy.LocalNamespacesKey("east"), policy.LocalNamespaces("east", []string{"a"}).Encode()),
		fmt.Sprintf(rest, identity.IdentityKey("east", 65792), `{"id":65792,"labels":{"app":"web"}}`),
	}, func(t *testing.T, text []byte) {
		var file struct {
			api.Backup
			Values map[string]json.RawMessage
		}
		if json.Unmarshal(text, &file) != nil {
			return
		}
		file.Entries = append(file.Entries, api.BackupEntry{Key: gatewaysPrefix + "Gateway/a/b", Value: []byte("{}")})
		for _, key := range slices.Sorted(maps.Keys(file.Values)) {
			file.Entries = append(file.Entries, api.BackupEntry{Key: key, Value: file.Values[key]})
		}
		store := fake.NewMemory()
		defer store.Close()
		if err := store.Put(t.Context(), gossipkeys.RingKey, []byte("{}")); err != nil {
			t.Fatal(err)
		}
		h := New(Config{Cluster: "east", Authority: ca, Store: store, NodeCredentials: true, Log: slog.New(slog.DiscardHandler)})
		b := Backups{Cluster: "east", Store: store, Peering: h.Peering.Service, Now: time.Now, CA: ca}
		_, err := b.Restore(t.Context(), file.Backup, true)
		if err != nil && strings.Contains(err.Error(), "administer the local etcd") {
			err = nil // The last step, the peers' accounts, needs a real etcd.
		}
		if after, _ := store.List(t.Context(), "causeway/"); (err == nil) != (len(after) > 1) {
			t.Errorf("etcd has %d entries, and the error is %v", len(after), err)
		}
	})
}
