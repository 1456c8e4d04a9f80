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

func TestLastKnownRowsAreRestoredWithoutCertificates(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		path := t.TempDir()
		etcd := fake.NewMemory()
		log := slog.New(slog.DiscardHandler)
		// Each run ends with its connection to etcd, like a killed agent.
		run := func(incarnation uint64, reachable bool) *node {
			dir, err := journal.OpenDir(path, journal.Run{Incarnation: incarnation}, incarnation-1, log)
			if err != nil {
				t.Fatal(err)
			}
			n := &node{t: t, tables: tabletest.New(t), store: etcd.Client()}
			if !reachable {
				n.store.Disconnect()
			}
			n.Rows = New(Config{Tables: n.tables, Store: n.store, Journal: dir.Open("gateway", ""), Log: log})
			tabletest.Run(t, n.Run)
			return n
		}
		remove := func(c routing.Change) {
			if err := etcd.Delete(t.Context(), c.Key().String()); err != nil {
				t.Fatal(err)
			}
		}
		a := route("a", routing.Parent{})
		b := route("b", routing.Parent{})
		c := route("c", routing.Parent{})
		n := run(1, true)
		n.write(certificate, a, b, c)
		n.put(routing.SyncedKey, "")
		n.expect("at first", true, "a b c", "")
		remove(c)
		n.expect("after a deletion", true, "a b", "")
		n.store.Disconnect()
		saved, err := os.ReadFile(filepath.Join(path, "gateway"))
		if err != nil || bytes.Contains(saved, []byte(privateKey)) {
			t.Errorf("the journal is missing (%v) or has a private key", err)
		}

		remove(b)
		n = run(2, false)
		if err := n.RestoreLastKnown(); err != nil {
			t.Fatal(err)
		}
		n.expect("without etcd", false, "a b", "")
		if !n.Restored() || !n.Usable() || n.Whole() {
			t.Errorf("restored %v, usable %v, whole %v", n.Restored(), n.Usable(), n.Whole())
		}
		n.store.Reconnect()
		n.expect("with etcd", true, "a", "")

		n.store.Disconnect()
		etcd.Wipe()
		run(3, true).expect("with an empty etcd", false, "a", "lost 1 gateway rows")
	})
}
