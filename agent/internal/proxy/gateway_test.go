package proxy

import (
	"bufio"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	gatewayrows "causeway/agent/internal/gateway/rows"
	"causeway/agent/internal/services"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/bubble"
	"causeway/kvstore"
	"causeway/kvstore/fake"
	"causeway/lb"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
	"causeway/observe/api"
)

// recorded runs a feed, and returns a function that describes what it has sent
// since the last call.
func recorded(t *testing.T, f *Feed) func() string {
	f.Ready = func(bool) bool { return true }
	f.RTTs = func() map[string]time.Duration { return nil }
	var sent []string
	var mu sync.Mutex // Advancing fake time orders nothing for the race detector.
	tabletest.Run(t, func(ctx context.Context) error {
		return f.run(ctx, false, func(updates []state.Update) error {
			mu.Lock()
			defer mu.Unlock()
			for _, u := range updates {
				switch {
				case u.Routing != nil && u.Routing.Gone != nil:
					sent = append(sent, "-"+u.Routing.Gone.ID.Name)
				case u.Routing != nil:
					sent = append(sent, u.Routing.Key().ID.Name)
				case u.Route != nil:
					sent = append(sent, "port")
				case u.RouteGone != nil:
					sent = append(sent, "-port")
				case u.Target != nil:
					sent = append(sent, "target")
				case u.Frontend != nil, u.Client != nil:
					sent = append(sent, "pods")
				case u.Synced:
					sent = append(sent, "synced")
				}
			}
			return nil
		})
	})
	return func() string {
		synctest.Wait()
		mu.Lock()
		defer mu.Unlock()
		defer func() { sent = nil }()
		return strings.Join(sent, " ")
	}
}

// TestRoutingFeeds follows rows from etcd to both proxies.
func TestRoutingFeeds(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tables := tabletest.New(t)
		store := fake.NewMemory()
		t.Cleanup(func() { store.Close() })
		rows := gatewayrows.New(gatewayrows.Config{Tables: tables, Store: store, Log: slog.New(slog.DiscardHandler)})
		deriver := services.New(tables, identity.Node{Cluster: "east", ClusterID: 1, Name: "node1"}, nil,
			table.NewRefusals())
		tabletest.Run(t, rows.Run)
		commit := func(changes ...routing.Change) {
			ops := []kvstore.Op{{Kind: kvstore.OpPut, Key: routing.SyncedKey}}
			for _, c := range changes {
				op := kvstore.Op{Kind: kvstore.OpDelete, Key: c.Key().String()}
				if c.Gone == nil {
					op.Kind = kvstore.OpPut
					op.Value, _ = c.Encode()
				}
				ops = append(ops, op)
			}
			if err := store.Txn(t.Context(), nil, ops); err != nil {
				t.Fatal(err)
			}
		}
		gone := func(c routing.Change) routing.Change { key := c.Key(); return routing.Change{Gone: &key} }
		id := func(kind, name string) routing.ID { return routing.ID{Kind: kind, Namespace: "default", Name: name} }
		shop := routing.ServicePort{Service: lb.Name{Namespace: "default", Name: "shop"}, Port: "80"}
		route := func(name string, parent routing.Parent) routing.Change {
			return routing.Change{Route: &routing.Route{
				ID: id(routing.KindHTTPRoute, name), Parents: []routing.Parent{parent},
				Rules: []routing.Rule{{Backends: []routing.Backend{{ServicePort: shop, Weight: 1}}}},
			}}
		}
		web := route("web", routing.Parent{})
		key := routing.Change{Certificate: &routing.Certificate{ID: id(routing.KindSecret, "key")}}
		listeners := routing.Change{Listeners: &routing.Listeners{ID: id(routing.KindGateway, "listeners")}}
		tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9"))
		tabletest.Put(t, tables, tables.Backends, tabletest.Backend("east", 1, "10.1.1.2"))
		tabletest.Put(t, tables, tables.Endpoints, identity.Endpoint{
			Namespace: "default", Name: "a", Address: netip.MustParseAddr("10.1.1.9"),
		})
		commit(web, listeners, key, routing.Change{Gateway: &routing.Gateway{ID: id(routing.KindGateway, "edge")}})
		synctest.Wait()

		gateway := recorded(t, &Feed{
			Tables: tables, Derived: deriver.After, Gateway: true, Certificates: rows.Certificates(),
		})
		pods := recorded(t, &Feed{Tables: tables, Derived: deriver.After})
		expect := func(when, toGateway, toPods string) {
			t.Helper()
			if g, p := gateway(), pods(); g != toGateway || p != toPods {
				t.Fatalf("%s: the gateway got %q and the pods' proxy %q, want %q and %q", when, g, p, toGateway, toPods)
			}
		}
		expect("before ports are derived", "", "pods synced")
		tabletest.Run(t, deriver.Run)
		expect("at first", "port target key edge listeners web synced", "")
		commit(key)
		expect("after a renewal", "key", "")
		commit(route("split", routing.Parent{Service: shop}))
		expect("with a route in the mesh", "", "port target pods split")
		commit(gone(key), gone(listeners), gone(web))
		expect("after deletions", "-web -listeners -key", "")
		time.Sleep(time.Minute)
		expect("after the grace period", "-port", "")
	})
}

func TestFeedLinesAreLimitedBySize(t *testing.T) {
	large := state.Update{
		Routing: &routing.Change{Certificate: &routing.Certificate{Chain: strings.Repeat("x", routing.MaxRow)}},
	}
	line, n, err := encodeLine(slices.Repeat([]state.Update{large}, 20))
	var got []state.Update
	if err != nil || json.Unmarshal(line, &got) != nil || len(got) != n || len(line) > 2*routing.MaxRow {
		t.Errorf("a line has %d updates in %d bytes: %v", n, len(line), err)
	}
}

func TestGatewaySocketServesOnlyTheFeed(t *testing.T) {
	testenv.Root(t)
	socket := GatewayFeedSocket(t.TempDir())
	listener, err := ListenGatewayFeed(socket)
	if err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]os.FileMode{socket: 0o660, filepath.Dir(socket): 0o710} {
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		if owner := info.Sys().(*syscall.Stat_t); info.Mode().Perm() != want || owner.Uid != 0 ||
			owner.Gid != routing.ProxyUID {
			t.Errorf("%s has mode %v and belongs to %d:%d", path, info.Mode(), owner.Uid, owner.Gid)
		}
	}
	f := &Feed{Gateway: true, Ready: func(bool) bool { return false }}
	tabletest.Run(t, func(ctx context.Context) error { return f.Serve(ctx, listener) })
	for _, path := range []string{api.PathL7Updates, api.PathStatus, api.PathL7} {
		body, err := adminClient{socket}.open(t.Context(), http.MethodGet, path)
		if (err == nil) != (path == api.PathL7Updates) {
			t.Errorf("GET %s: %v", path, err)
		}
		if err == nil {
			line, _ := bufio.NewReader(body).ReadString('\n')
			body.Close()
			if !strings.HasPrefix(line, `[{"reset":true}`) {
				t.Errorf("the feed starts with %q", line)
			}
		}
	}
}

// misbehaving returns a gateway supervisor whose proxy responds with write.
func misbehaving(t *testing.T, write func(io.Writer)) *Proxies {
	p, err := New(Config{Dir: t.TempDir(), Gateway: true}, nil, nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("unix", p.sockets.path(1))
	if err != nil {
		t.Fatal(err)
	}
	server := &httptest.Server{
		Listener: listener,
		Config:   &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { write(w) })},
	}
	server.Start()
	t.Cleanup(server.Close)
	p.view.current = &process{admin: adminClient{p.sockets.path(1)}}
	return p
}

func TestGatewayProxyIsNotTrusted(t *testing.T) {
	t.Run("foreign and invalid metrics", func(t *testing.T) {
		got := misbehaving(t, func(w io.Writer) {
			for name, m := range map[string]*dto.Metric{
				"causeway_gateway_good": {Gauge: &dto.Gauge{Value: proto.Float64(1)}}, "causeway_gateway_bad": {Counter: &dto.Counter{}}, "causeway_problems": {Gauge: &dto.Gauge{}},
			} {
				protodelim.MarshalTo(w, &dto.MetricFamily{
					Name: &name, Type: dto.MetricType_GAUGE.Enum(), Metric: []*dto.Metric{m},
				})
			}
		}).Metrics()
		if len(got) != 1 || got[0].GetName() != "causeway_gateway_good" {
			t.Errorf("got %v", got)
		}
	})
	t.Run("huge metric", func(t *testing.T) {
		hugeLength := func(w io.Writer) { w.Write(binary.AppendUvarint(nil, 1<<50)) }
		if got := misbehaving(t, hugeLength).Metrics(); len(got) > 0 {
			t.Errorf("got %v", got)
		}
	})
	t.Run("many problems", func(t *testing.T) {
		s, err := misbehaving(t, func(w io.Writer) {
			json.NewEncoder(w).Encode(state.ProxyStatus{
				Problems: slices.Repeat([]string{"\x1b[2J" + strings.Repeat("x", 5000)}, 100),
			})
		}).view.current.admin.status(t.Context(), tabletest.Timeout)
		if text := fmt.Sprint(s.Problems); err != nil || len(text) > 2*maxProblems*maxTextBytes ||
			strings.Contains(text, "\x1b") {
			t.Errorf("got %d bytes of problems, %v", len(text), err)
		}
	})
	t.Run("huge status", func(t *testing.T) {
		p := misbehaving(t, func(w io.Writer) {
			json.NewEncoder(w).Encode(state.ProxyStatus{Version: strings.Repeat("x", 2*maxStatusBytes)})
		})
		if _, err := p.view.current.admin.status(t.Context(), tabletest.Timeout); err == nil {
			t.Error("it was read in full")
		}
	})
}

func TestMissingGatewayProxyIsNotCalledAFallback(t *testing.T) {
	p := misbehaving(t, nil)
	p.lastFailure = "it ended"
	p.publish(true)
	if got := strings.Join(p.snapshot().problems.Messages(), ""); !strings.Contains(got,
		"Gateways and Ingresses on this node fail") || strings.Contains(got, "L4") {
		t.Errorf("status says %q", got)
	}
}

// BenchmarkRouteChange measures the latency of a route change from the tables
// to the feed's reader. The time must not depend on the number of routes.
func BenchmarkRouteChange(b *testing.B) {
	for _, routes := range []int{10, 5000} {
		b.Run(fmt.Sprint(routes), func(b *testing.B) {
			tables, err := table.NewTables()
			if err != nil {
				b.Fatal(err)
			}
			put := func(i int, version int64) {
				name := lb.Name{Namespace: "default", Name: fmt.Sprint("shop", i)}
				txn := tables.DB.WriteTxn(tables.Services, tables.GatewayRoutes)
				defer txn.Commit()
				table.Put(txn, tables.Services, tabletest.Shop("east", 1, fmt.Sprintf("100.64.%d.%d", i>>8, i&255),
					func(s *lb.Service) { s.Name = name }), table.Equal)
				table.Put(txn, tables.GatewayRoutes, &routing.Route{
					ID: routing.ID{Name: name.Name}, Created: version, Parents: []routing.Parent{{}},
					Rules: []routing.Rule{
						{Backends: []routing.Backend{{Service: name, Port: "80"}}},
					},
				}, table.Equal)
			}
			for i := range routes {
				put(i, 0)
			}
			deriver := services.New(tables, identity.Node{Cluster: "east", ClusterID: 1}, nil, table.NewRefusals())
			f := &Feed{
				Tables: tables, Derived: deriver.After, Gateway: true, Certificates: new(gatewayrows.Certificates),
				RTTs: func() map[string]time.Duration { return nil },
			}
			sent := make(chan struct{})
			go deriver.Run(b.Context())
			go f.stream(b.Context(), nil, nil, func(updates []state.Update) error {
				if slices.ContainsFunc(updates, func(u state.Update) bool { return u.Routing != nil }) {
					sent <- struct{}{}
				}
				return nil
			})
			<-sent
			for version := int64(1); b.Loop(); version++ {
				put(0, version)
				<-sent
			}
		})
	}
}
