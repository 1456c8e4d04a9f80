package proxy

import (
	"log/slog"
	"testing"
	"testing/synctest"

	gatewayrows "causeway/agent/internal/gateway/rows"
	"causeway/clustermesh/table/tabletest"
	"causeway/internal/dev/testenv/bubble"
	"causeway/kvstore"
	"causeway/kvstore/fake"
	"causeway/lb"
	"causeway/lb/routing"
)

func TestPodsProxyGetsOnlyTheSecretsOfItsRoutes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tables := tabletest.New(t)
		store := fake.NewMemory()
		t.Cleanup(func() { store.Close() })
		rows := gatewayrows.New(gatewayrows.Config{Tables: tables, Store: store, Log: slog.New(slog.DiscardHandler)})
		tabletest.Run(t, rows.Run)
		gateway := recorded(t, &Feed{Tables: tables, Gateway: true, Certificates: rows.Certificates()})
		pods := recorded(t, &Feed{Tables: tables, Certificates: rows.Certificates()})
		localAPI := recorded(t, &Feed{Tables: tables})
		synctest.Wait()
		_ = gateway()
		_ = pods()
		_ = localAPI()
		step := func(c routing.Change, want [3]string) {
			t.Helper()
			op := kvstore.Op{Kind: kvstore.OpDelete, Key: c.Key().String()}
			if c.Gone == nil {
				op.Kind = kvstore.OpPut
				op.Value, _ = c.Encode()
			}
			if err := store.Txn(t.Context(), nil, []kvstore.Op{{Kind: kvstore.OpPut, Key: routing.SyncedKey},
				op}); err != nil {
				t.Fatal(err)
			}
			if got := [3]string{gateway(), pods(), localAPI()}; got != want {
				t.Fatalf("after %v, the gateway, the pods' proxy and the local API got %q, want %q", op.Key, got, want)
			}
		}
		id := func(kind, name string) routing.ID { return routing.ID{Kind: kind, Namespace: "default", Name: name} }
		users := routing.Change{Users: &routing.Users{ID: id(routing.KindSecret, "users")}}
		key := routing.Change{Certificate: &routing.Certificate{ID: id(routing.KindSecret, "key")}}
		shop := routing.ServicePort{Service: lb.Name{Namespace: "default", Name: "shop"}, Port: "80"}
		route := func(name string, rule routing.Rule) routing.Change {
			return routing.Change{Route: &routing.Route{
				ID: id(routing.KindHTTPRoute, name), Parents: []routing.Parent{{Service: shop}}, Rules: []routing.Rule{rule},
			}}
		}
		basic := routing.Rule{Filters: []routing.Filter{{BasicAuth: &routing.BasicAuth{Users: users.Users.ID}}}}
		mutual := routing.Rule{Backends: []routing.Backend{{TLS: &routing.BackendTLS{ClientCertificate: key.Certificate.ID}}}}

		step(users, [3]string{"users", "", ""})
		step(key, [3]string{"key", "", ""})
		step(route("a", basic), [3]string{"", "users a", "a"})
		step(route("b", basic), [3]string{"", "b", "b"})
		step(users, [3]string{"users", "users", ""})
		step(route("a", mutual), [3]string{"", "key a", "a"})
		step(route("b", routing.Rule{}), [3]string{"", "b -users", "b"})
		step(routing.Change{Gone: new(users.Key())}, [3]string{"-users", "", ""})
		step(routing.Change{Gone: new(key.Key())}, [3]string{"-key", "-key", ""})
	})
}
