package e2e

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/peering/castore"
	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
	"causeway/kvstore"
	"causeway/observe/api"
	"causeway/testbed"
)

// TestRestoreReconnectsPeers loses etcd while the agent is down, so only the
// backup knows the peers. One of them was disconnected after the backup.
func TestRestoreReconnectsPeers(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	testenv.Bed(t)
	program, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	m := &mesh{T: t, bed: mustUp(t, testbed.Options{Binary: program, Clusters: []string{"east", "west", "north"}, Nodes: 1})}
	file := filepath.Join(t.TempDir(), "east.json")
	m.command("east/node1", "clustermesh", "kvstore", "backup", file)
	m.command("east/node1", "clustermesh", "disconnect", "north")

	store := testbed.Victim{Kind: "kvstore", Cluster: "east"}
	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	m.kill(agent)
	m.kill(store)
	if err := os.RemoveAll(m.bed.Internals().Path("east", "kvstore", "data")); err != nil {
		t.Fatal(err)
	}
	m.start(agent)
	m.start(store)
	// The node's disk is enough.
	m.wantConnected("east", "west")
	m.wantConnected("west", "east")
	if p := m.peerOf("east", "north"); p != nil {
		t.Errorf("the disconnected peer is back: %+v", p)
	}

	m.kill(agent)
	m.kill(store)
	m.inject(os.RemoveAll(m.bed.Internals().Path("east", "kvstore", "data")))
	m.inject(os.RemoveAll(m.stateFile("east", "node1", "peers", "west")))
	m.start(agent) // without etcd, this does not wait for an ok status
	m.start(store)
	m.eventually("west learns that east awaits a restore", func() string {
		if p := fmt.Sprintf("%+v", m.peerOf("west", "east")); !strings.Contains(p, "kvstore restore") {
			return p
		}
		return ""
	})
	if out, err := m.cli("kvstore", "restore", file, "--list-peers"); err != nil || out != "north\nwest\n" {
		t.Errorf("--list-peers: %q, %v", out, err)
	}
	if _, err := m.cli("kvstore", "restore", file, "--skip-peer", "nroth"); err == nil {
		t.Error("a misspelled peer was accepted")
	}
	if out, err := m.cli("kvstore", "restore", file, "--skip-peer", "north"); err != nil || !strings.Contains(out, "west") || strings.Contains(out, "north") {
		t.Fatalf("restore: %q, %v", out, err)
	}
	m.wantConnected("east", "west")
	m.wantConnected("west", "east")
	m.wantReadOnly("east", "west")
	if p := m.peerOf("east", "north"); p != nil {
		t.Errorf("the skipped peer is back: %+v", p)
	}
}

func TestRestoreRejectsAnotherCA(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	testenv.Bed(t)
	program, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	m := &mesh{T: t, bed: mustUp(t, testbed.Options{Binary: program, Clusters: []string{"east"}, Nodes: 1})}
	ca, err := pki.NewAuthority("east", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	first := kvstore.Prefix + "clusterips/east/first"
	text, err := json.Marshal(api.Backup{Version: api.BackupVersion, Cluster: "east", Entries: []api.BackupEntry{
		{Key: first}, {Key: castore.Key, Value: castore.Encode(ca)},
	}})
	dir := t.TempDir()
	file := filepath.Join(dir, "east.json")
	if err := errors.Join(err, os.WriteFile(file, text, 0o600)); err != nil {
		t.Fatal(err)
	}
	for _, flag := range []string{"--overwrite=false", "--overwrite"} {
		if _, err := m.cli("kvstore", "restore", file, flag); err == nil || !strings.Contains(err.Error(), "--extract-ca") {
			t.Errorf("%s: %v", flag, err)
		}
	}
	if _, err := m.store("east").Get(t.Context(), first); !errors.Is(err, kvstore.ErrNotFound) {
		t.Errorf("part of the rejected backup was written: %v", err)
	}
	store := testbed.Victim{Kind: "kvstore", Cluster: "east"}
	m.kill(store)
	m.start(store)

	m.command("east/node1", "clustermesh", "kvstore", "restore", file, "--extract-ca", dir)
	if got, err := pki.Ensure(dir, "east", nil, time.Now()); err != nil || !bytes.Equal(got.CertPEM(), ca.CertPEM()) {
		t.Errorf("--pki would not use the extracted CA: %v", err)
	}
	if _, err := m.cli("kvstore", "restore", file, "--extract-ca", dir); err == nil {
		t.Error("an existing CA was overwritten")
	}
}
