package rows

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/internal/dev/testenv/bubble"
	"causeway/kvstore/fake"
	"causeway/lb"
	"causeway/lb/routing"
)

const privateKey = "PRIVATE KEY"

var certificate = routing.Change{
	Certificate: &routing.Certificate{
		ID: routing.ID{Kind: routing.KindSecret, Namespace: "web", Name: "tls"}, Key: privateKey,
	},
}

func route(name string, parent routing.Parent) routing.Change {
	return routing.Change{
		Route: &routing.Route{
			ID: routing.ID{
				Kind: routing.KindHTTPRoute, Namespace: "web", Name: name,
			}, Parents: []routing.Parent{parent},
		},
	}
}

// node is one agent's Rows and the tables that it writes.
type node struct {
	*Rows
	t      *testing.T
	tables *table.Tables
	store  *fake.Memory
	log    strings.Builder
}

func start(t *testing.T, store *fake.Memory, file string) *node {
	n := &node{t: t, tables: tabletest.New(t), store: store}
	n.Rows = New(Config{Tables: n.tables, Store: store, File: file, Log: slog.New(slog.NewTextHandler(&n.log, nil))})
	if err := n.Restore(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { store.Close() })
	tabletest.Run(t, n.Run)
	return n
}

func (n *node) put(key, value string) {
	if err := n.store.Put(n.t.Context(), key, []byte(value)); err != nil {
		n.t.Fatal(err)
	}
}

func (n *node) write(rows ...routing.Change) {
	for _, row := range rows {
		value, err := row.Encode()
		if err != nil {
			n.t.Fatal(err)
		}
		n.put(row.Key().String(), string(value))
	}
}

func (n *node) expect(when string, complete bool, routes, problem string) {
	n.t.Helper()
	synctest.Wait()
	var names []string
	for row := range n.tables.GatewayRoutes.All(n.tables.DB.ReadTxn()) {
		names = append(names, row.Object.ID.Name)
	}
	got := strings.Join(names, " ")
	problems := strings.Join(n.Problems().Messages(), "\n")
	if got != routes || n.Complete() != complete || !strings.Contains(problems, problem) ||
		(problem == "" && problems != "") {
		n.t.Fatalf("%s: routes %q, complete %v, problems %q; want %q, %v, %q",
			when, got, n.Complete(), problems, routes, complete, problem)
	}
}

func TestLostDataDeletesNothing(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := start(t, fake.NewMemory(), "")
		a := route("a", routing.Parent{})
		b := route("b", routing.Parent{})
		n.write(a, b, certificate)
		n.expect("during the first sync", false, "a b", "")
		n.put(routing.SyncedKey, "")
		n.expect("after it", true, "a b", "")

		watch := n.Certificates().Watch()
		defer watch.Close()
		n.store.Wipe()
		n.write(a)
		n.expect("after etcd lost its data", false, "a b", "etcd has lost 2 gateway rows")
		if got := watch.Next(); len(got) != 1 || got[0].Certificate == nil || !n.Whole() {
			t.Errorf("certificates after etcd lost its data: %v", got)
		}
		n.put(routing.SyncedKey, "")
		n.expect("after the next sync", true, "a", "")
		if got := watch.Next(); len(got) != 1 || got[0].Gone == nil {
			t.Errorf("certificates after the next sync: %v", got)
		}
		if err := n.store.Delete(t.Context(), a.Key().String()); err != nil {
			t.Fatal(err)
		}
		n.expect("after a deletion", true, "", "")
	})
}

func TestInvalidRowAffectsOnlyItself(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := start(t, fake.NewMemory(), "")
		a := route("a", routing.Parent{})
		n.write(a)
		n.expect("at first", false, "a", "")
		n.put(a.Key().String(), "{")
		n.put(certificate.Key().String(), `{"certificate":{"key":"`+privateKey+`"}}`)
		n.write(route("b", routing.Parent{}))
		n.expect("with invalid rows", false, "a b", "routes/HTTPRoute/web/a")
		if text := n.log.String() + strings.Join(n.Problems().Messages(), ""); strings.Contains(text, privateKey) {
			t.Errorf("a message has the private key: %s", text)
		}
		n.write(a, certificate)
		n.expect("once they are fixed", false, "a b", "")
	})
}

func TestMeshRoutesSurviveARestartWithoutEtcd(t *testing.T) {
	file := filepath.Join(t.TempDir(), "rows.json")
	bubble.Test(t, func(t *testing.T) {
		n := start(t, fake.NewMemory(), file)
		n.write(route("mesh", routing.Parent{
			Service: routing.ServicePort{Service: lb.Name{Namespace: "web", Name: "shop"}, Port: "80"},
		}), route("edge", routing.Parent{}), certificate)
		synctest.Wait()
		stopped, cancel := context.WithCancel(t.Context())
		cancel()
		if err := n.Keep(stopped); err != nil {
			t.Fatal(err)
		}
		if data, err := os.ReadFile(file); err != nil || strings.Contains(string(data), privateKey) {
			t.Fatalf("the file has %s, %v", data, err)
		}

		store := fake.NewMemory()
		store.Disconnect()
		n = start(t, store, file)
		n.expect("without etcd", false, "mesh", "")
		store.Reconnect()
		n.put(routing.SyncedKey, "")
		n.expect("once etcd is known not to have it", true, "", "")
	})
}

func TestLeafIsTheFirstCertificate(t *testing.T) {
	public, private, _ := ed25519.GenerateKey(nil)
	pair := *certificate.Certificate
	pair.Chain = string(pem.EncodeToMemory(&pem.Block{Type: "EC PARAMETERS"}))
	for _, name := range []string{"leaf.example", "ca.example"} {
		template := &x509.Certificate{DNSNames: []string{name}}
		der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
		if err != nil {
			t.Fatal(err)
		}
		pair.Chain += string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	}
	var all Certificates
	if all.Leaf(pair.ID) != nil {
		t.Error("an unknown Secret has a certificate")
	}
	all.apply(routing.Change{Certificate: &pair})
	if leaf := all.Leaf(pair.ID); leaf == nil || leaf.DNSNames[0] != "leaf.example" {
		t.Errorf("got %v, want the certificate of leaf.example", leaf)
	}
}
