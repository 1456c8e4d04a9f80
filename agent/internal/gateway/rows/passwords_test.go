package rows

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/internal/dev/testenv/bubble"
	"causeway/kvstore/fake"
	"causeway/kvstore/journal"
	"causeway/lb/routing"
)

func TestPasswordHashesStayInMemory(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		path := t.TempDir()
		log := slog.New(slog.DiscardHandler)
		dir, err := journal.OpenDir(path, journal.Run{Incarnation: 1}, 0, log)
		if err != nil {
			t.Fatal(err)
		}
		n := &node{t: t, tables: tabletest.New(t), store: fake.NewMemory().Client()}
		n.Rows = New(Config{Tables: n.tables, Store: n.store, Journal: dir.Open("gateway", ""), Log: log})
		tabletest.Run(t, n.Run)
		users := routing.Change{Users: &routing.Users{
			ID: routing.ID{Kind: routing.KindSecret, Name: "staff/auth"}, Hashes: map[string]string{"ann": "$1$hash"},
		}}
		n.write(users, route("a", routing.Parent{}))
		n.put(routing.SyncedKey, "")
		n.expect("at first", true, "a", "")
		if _, ok := n.Certificates().Row(users.Key()); !ok {
			t.Error("the feeds cannot get the hashes")
		}
		if saved, err := os.ReadFile(filepath.Join(path, "gateway")); err != nil ||
			bytes.Contains(saved, []byte("$1$hash")) {
			t.Errorf("the journal is missing (%v) or has a hash", err)
		}
	})
}
