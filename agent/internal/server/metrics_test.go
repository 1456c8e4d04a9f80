package server

import (
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	dto "github.com/prometheus/client_model/go"

	"causeway/agent/internal/sections"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/port"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/observe/api"
)

// testSnapshot returns the snapshot of a node that knows two others.
func testSnapshot() (snapshot, error) {
	now := time.Now()
	return snapshot{
		status: api.Status{
			Cluster: "east", Node: "node1", Version: "1", Problems: []string{"one"},
			Tables: map[string]api.Table{"tunnels": {Rows: 3, Pending: 1}},
			Peers: []api.Peer{{
				Name: "west", State: "connected", Out: api.Path{Known: true, MTU: 1390, RTT: 12, Loss: 5}, SyncLag: 250,
			}},
			Stores: []api.Store{
				{Cluster: "east", Local: true, Connected: true, Members: 3, MembersAway: 1, Space: 0.9},
				{Cluster: "west"},
			},
			Gossip: api.Members{Nodes: []api.NodeLiveness{{
				Cluster: "west", Node: "node1", State: identity.NodeAlive}}},
		},
		Readings: sections.Readings{
			Encryption: api.Encryption{
				Mode: identity.EncryptAll, Rotations: 3, Repairs: map[string]uint64{"route": 2},
				Devices: []api.WireGuardDevice{{Name: "causeway-wg0", Kind: "kernel", Made: now.Add(-time.Hour)}},
				Nodes: []api.EncryptionNode{
					{Cluster: "west", Node: "node1", Mode: identity.TunnelWireGuard, Session: true, Handshake: now.Add(-time.Minute), Received: 10, Transmitted: 20, MTU: 1390},
					{Cluster: "west", Node: "node2", Mode: identity.TunnelClosed, Why: "no key", MTU: 1390},
				},
			},
			Drops: []api.BPFDrop{{Reason: "came without encryption", Direction: "ingress", Packets: 3, Bytes: 300}},
			Certs: []api.Cert{{Name: "peer west", NotAfter: time.Unix(2000000000, 0)}},
		},
		backends: map[serviceCluster]int{{"shop/cart", "west"}: 2},
		now:      now,
	}, nil
}

func TestMetrics(t *testing.T) {
	w := httptest.NewRecorder()
	metricsHandler(testSnapshot).ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))
	text := w.Body.String()
	for _, want := range []string{
		`causeway_info{device_kind="",encryption="all",local_cluster="east",node="node1",version="1"} 1`,
		`causeway_problems 1`,
		`causeway_dropped_packets_total{direction="ingress",reason="came without encryption"} 3`,
		`causeway_table_rows{status="done",table="tunnels"} 2`,
		`causeway_nodes{node_cluster="west",state="alive"} 1`,
		`causeway_peer_connected{peer_cluster="west"} 1`,
		`causeway_path_mtu_bytes{peer_cluster="west"} 1390`,
		`causeway_tunnel_mode{mode="closed",node="node2",node_cluster="west"} 1`,
		`causeway_tunnel_mode{mode="wireguard",node="node2",node_cluster="west"} 0`,
		`causeway_wireguard_handshake_age_seconds{node="node1",node_cluster="west"} 60`,
		`causeway_wireguard_received_bytes_total{node="node1",node_cluster="west"} 10`,
		`causeway_wireguard_device{device="causeway-wg0",kind="kernel"} 1`,
		`causeway_wireguard_key_age_seconds{device="causeway-wg0"} 3600`,
		`causeway_wireguard_rotations_total 3`,
		`causeway_wireguard_repairs_total{what="route"} 2`,
		`causeway_peer_round_trip_seconds{peer_cluster="west"} 0.012`,
		`causeway_peer_lost_ratio{direction="out",peer_cluster="west"} 0.05`,
		`causeway_peer_sync_lag_seconds{peer_cluster="west"} 0.25`,
		`causeway_store_connected{store_cluster="west"} 0`,
		`causeway_store_members{state="answering"} 2`,
		`causeway_store_members{state="silent"} 1`,
		`causeway_store_proxied{store_cluster="west"} 0`,
		`causeway_store_quota_used_ratio 0.9`,
		`causeway_certificate_expiry_timestamp_seconds{certificate="peer west"} 2e+09`,
		`causeway_service_backends{backend_cluster="west",service="shop/cart"} 2`,
		`process_cpu_seconds_total`,
	} {
		if !strings.Contains(text, want) {
			t.Errorf("%s is missing in\n%s", want, text)
		}
	}
	problems, err := promlint.New(strings.NewReader(text)).Lint()
	if err != nil || len(problems) > 0 {
		t.Errorf("Prometheus' own rules: %v %v", problems, err)
	}
}

// Only backends that get new connections count, each once.
func TestBackendsInService(t *testing.T) {
	tables := tabletest.New(t)
	shop := lb.Name{Namespace: "shop", Name: "cart"}
	for _, s := range []lb.Service{
		{Cluster: "east", Name: shop, Global: true}, {Cluster: "west", Name: shop, Global: true}, {Cluster: "east", Name: lb.Name{Namespace: "shop", Name: "own"}},
	} {
		tabletest.Put(t, tables, tables.Services, s)
	}
	backend := func(cluster, port, address string, quarantined bool) {
		a := netip.MustParseAddr(address)
		key := lb.TargetKey{
			Port: lb.PortKey{Service: shop, Port: port, Protocol: l4.TCP, Family: lb.FamilyOf(a)}, Address: a,
			Number: 80,
		}
		tabletest.Put(t, tables, tables.Targets, lb.Target{TargetKey: key, Cluster: cluster, Quarantined: quarantined})
	}
	backend("west", "http", "10.2.0.1", false)
	backend("west", "grpc", "10.2.0.1", false)
	backend("west", "http", "fd00::1", false)
	backend("west", "http", "10.2.0.2", false)
	backend("west", "http", "10.2.0.3", true)
	want := map[serviceCluster]int{{"shop/cart", "east"}: 0, {"shop/cart", "west"}: 2}
	if got := countActiveBackends(tables.DB.ReadTxn(), tables); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// The scrape sends Prometheus' default Accept header.
func TestExemplarsReachPrometheus(t *testing.T) {
	took := prometheus.NewHistogram(prometheus.HistogramOpts{
		Name: "took_seconds", Help: "Of a proxy.", Buckets: []float64{1},
	})
	took.(prometheus.ExemplarObserver).ObserveWithExemplar(0.5, prometheus.Labels{"trace_id": "abc"})
	proxy := prometheus.NewRegistry()
	proxy.MustRegister(took)
	r := httptest.NewRequest("GET", "/metrics", nil)
	r.Header.Set("Accept",
		"application/openmetrics-text;version=1.0.0;q=0.5,application/openmetrics-text;version=0.0.1;q=0.4,"+
			"text/plain;version=1.0.0;q=0.3,text/plain;version=0.0.4;q=0.2,*/*;q=0.1")
	w := httptest.NewRecorder()
	metricsHandler(testSnapshot, func() []*dto.MetricFamily {
		families, err := proxy.Gather()
		if err != nil {
			t.Error(err)
		}
		return families
	}).ServeHTTP(w, r)
	if want := `# {trace_id="abc"} 0.5`; !strings.Contains(w.Body.String(), want) {
		t.Errorf("%s is missing in\n%s", want, w.Body)
	}
}

func TestMetricsThatCannotBeTakenAreAnError(t *testing.T) {
	w := httptest.NewRecorder()
	metricsHandler(func() (snapshot, error) { return snapshot{}, errors.New("no maps") }).ServeHTTP(w,
		httptest.NewRequest("GET", "/metrics", nil))
	if w.Code != http.StatusInternalServerError || !strings.Contains(w.Body.String(), "no maps") {
		t.Errorf("got %d %s", w.Code, w.Body)
	}
}

func TestMetricsAreServedWhereConfigured(t *testing.T) {
	first, err := OpenMetrics(port.Reserve(t))
	if err != nil {
		t.Fatal(err)
	}
	at := first.listener.Addr().String()
	// A port conflict is a problem only while the other program holds the port.
	p, err := OpenMetrics(at)
	if err != nil || len(p.Problems()) != 1 || !strings.Contains(p.Problems()[0].Message(), "metrics.listen") {
		t.Errorf("a port that is taken: %v, %q", err, p.Problems())
	}
	first.Close()
	tabletest.Run(t, func(ctx context.Context) error {
		return p.serve(ctx, metricsHandler(testSnapshot), time.Millisecond)
	})
	for len(p.Problems()) > 0 {
		time.Sleep(time.Millisecond)
	}
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Get("http://" + at + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if body, err := io.ReadAll(resp.Body); err != nil || !strings.Contains(string(body), "causeway_info") {
		t.Errorf("got %s (%v)", body, err)
	}
	if _, err := OpenMetrics("no address"); err == nil {
		t.Error("an address that is none is taken")
	}
	if none, err := OpenMetrics(""); err != nil || none.listener != nil || none.serve(t.Context(), nil, 0) != nil {
		t.Errorf("without a configuration: %v %v", none, err)
	}
}
