package caholder

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/peering/castore"
	"causeway/identity/pki"
	"causeway/kvstore"
	"causeway/kvstore/fake"
	"causeway/observe/api"
)

// start runs the holder of a cluster with node credentials and no agents.
func start(t *testing.T) (*api.Client, kvstore.Store, *pki.Authority) {
	t.Helper()
	ca, err := pki.NewAuthority("east", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp("", "holder") // t.TempDir is too long for a socket.
	if err != nil {
		t.Fatal(err)
	}
	store := fake.NewMemory()
	socket := filepath.Join(dir, "admin.sock")
	h := New(Config{
		Cluster: "east", Authority: ca, Store: store, NodeCredentials: true, Log: slog.New(slog.DiscardHandler),
		Listen: func(context.Context) (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:0") },
	})
	listener, err := listenUnix(socket)
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 2)
	go func() { ended <- h.Run(t.Context()) }()
	go func() { ended <- h.Serve(t.Context(), listener) }()
	client := api.NewClient(socket)
	t.Cleanup(func() {
		client.Close()
		if err := errors.Join(<-ended, <-ended, store.Close(), os.RemoveAll(dir)); err != nil {
			t.Error(err)
		}
	})
	return client, store, ca
}

func TestBackupHasTheCAButEtcdNeverDoes(t *testing.T) {
	client, store, ca := start(t)
	ctx := t.Context()
	if err := store.Put(ctx, ClusterIDKey, []byte("7")); err != nil {
		t.Fatal(err)
	}
	backup, err := client.Backup(ctx)
	if err != nil || len(backup.Entries) != 2 ||
		string(backup.Entries[0].Value) != string(castore.Encode(ca)) {
		t.Fatalf("the backup lacks the CA or the ID: %v", err)
	}
	if err := store.Delete(ctx, ClusterIDKey); err != nil {
		t.Fatal(err)
	}
	if done, err := client.Restore(ctx, backup, true); err != nil || done.Written != 1 {
		t.Fatalf("restored %+v: %v", done, err)
	}
	if _, err := store.Get(ctx, castore.Key); !errors.Is(err, kvstore.ErrNotFound) {
		t.Errorf("reading the CA key from etcd: %v", err)
	}
	other, _, _ := start(t)
	if _, err := other.Restore(ctx, backup, true); err == nil || !strings.Contains(err.Error(), "different CA") {
		t.Errorf("restoring under another CA: %v", err)
	}
}

func TestWithoutAgents(t *testing.T) {
	client, _, _ := start(t)
	if _, err := client.CreateToken(t.Context(), api.TokenRequest{}); err == nil ||
		!strings.Contains(err.Error(), "no agent") {
		t.Errorf("creating a token: %v", err)
	}
	if done, err := client.Disconnect(t.Context(), "west", false); err != nil || done.Known {
		t.Errorf("disconnecting: %+v, %v", done, err)
	}
}

func TestAgentWithoutTheKeySaysWhereToAsk(t *testing.T) {
	mux := http.NewServeMux()
	Routes{Elsewhere: "ask the controller"}.Handle(mux)
	for _, path := range []string{
		api.PathTokens, api.PathConnect, api.PathBackup, api.PathRestore, api.PathXDSCert, api.PathHubbleCert,
	} {
		response := httptest.NewRecorder()
		mux.ServeHTTP(response, httptest.NewRequest(http.MethodPost, path, strings.NewReader("{}")))
		if response.Code != http.StatusForbidden || !strings.Contains(response.Body.String(), "ask the controller") {
			t.Errorf("%s: %d %s", path, response.Code, response.Body)
		}
	}
}
