package health

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
)

// checkPorts fakes a machine's ports by mapping each to a loopback port.
type checkPorts struct {
	mu      sync.Mutex
	taken   map[uint16]bool
	at      map[uint16]string
	changed chan struct{}
}

func (p *checkPorts) listen(port uint16) (net.Listener, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.taken[port] || p.at[port] != "" {
		return nil, errors.New("address already in use")
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	p.at[port] = l.Addr().String()
	p.notify()
	return checkListener{l, p, port}, nil
}

// notify wakes a test that is waiting for a port.
func (p *checkPorts) notify() {
	select {
	case p.changed <- struct{}{}:
	default:
	}
}

type checkListener struct {
	net.Listener
	ports *checkPorts
	port  uint16
}

func (l checkListener) Close() error {
	l.ports.mu.Lock()
	delete(l.ports.at, l.port)
	l.ports.mu.Unlock()
	l.ports.notify()
	return l.Listener.Close()
}

// await waits until the port is open or closed, and returns its real address.
func (p *checkPorts) await(t *testing.T, port uint16, open bool) string {
	t.Helper()
	deadline := time.After(tabletest.Timeout)
	for {
		p.mu.Lock()
		at := p.at[port]
		p.mu.Unlock()
		if (at != "") == open {
			return at
		}
		select {
		case <-p.changed:
		case <-deadline:
			t.Fatalf("port %d: open is not %v after %s", port, open, tabletest.Timeout)
		}
	}
}

func checkedService(name string, port uint16) lb.Service {
	return lb.Service{
		Cluster: "east", ClusterID: 1, Name: lb.Name{Namespace: "default", Name: name}, HealthCheckNodePort: port,
		ExternalLocal: true,
		Ports:         []lb.ServicePort{{Protocol: l4.TCP, Port: 80, TargetPort: 8080}},
	}
}

func checkedBackend(cluster, node, address, endpoint string, terminating bool) lb.Backend {
	return lb.Backend{
		Cluster: cluster, Service: lb.Name{Namespace: "default", Name: "shop"}, Node: node,
		Address: netip.MustParseAddr(address), Endpoint: endpoint,
		Terminating: terminating,
	}
}

func runHealthChecks(t *testing.T) (*table.Tables, *checkPorts) {
	t.Helper()
	h, ports := newTestHealthChecks(t, filepath.Join(t.TempDir(), "agent.sock"), closedChannel())
	tabletest.Run(t, h.Run)
	return h.tables, ports
}

func newTestHealthChecks(t *testing.T, socket string, synced <-chan struct{}) (*Checks, *checkPorts) {
	t.Helper()
	ports := &checkPorts{taken: map[uint16]bool{}, at: map[uint16]string{}, changed: make(chan struct{}, 1)}
	log := slog.New(slog.DiscardHandler)
	h := New(tabletest.New(t), identity.NodeName{Cluster: "east", Node: "node1"}, synced, ReadAnswers(socket, log), log)
	h.listen = ports.listen
	return h, ports
}

func closedChannel() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}

func getHealth(t *testing.T, at string) (status int, answer healthCheckResponse, weight string) {
	t.Helper()
	client := http.Client{Timeout: tabletest.Timeout, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Get("http://" + at + "/healthz")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil {
		err = json.Unmarshal(body, &answer)
	}
	if err != nil {
		t.Fatalf("the answer is %q: %v", body, err)
	}
	return resp.StatusCode, answer, resp.Header.Get("X-Load-Balancing-Endpoint-Weight")
}

// Only this node's pods that accept new connections count, each once.
func TestHealthCheckCountsTheNodesPods(t *testing.T) {
	tables, ports := runHealthChecks(t)
	tabletest.Put(t, tables, tables.Services, checkedService("shop", 30300))
	at := ports.await(t, 30300, true)
	for _, step := range []struct {
		name    string
		backend lb.Backend
		want    int
	}{
		{"on another node", checkedBackend("east", "node2", "10.1.2.5", "default/a", false), 0},
		{"on a node of that name in another cluster", checkedBackend("west", "node1", "10.2.1.5", "default/a", false), 0},
		{"terminating", checkedBackend("east", "node1", "10.1.1.9", "default/z", true), 0},
		{"here", checkedBackend("east", "node1", "10.1.1.5", "default/b", false), 1},
		{"the same pod's other address", checkedBackend("east", "node1", "fd00::5", "default/b", false), 1},
		{"another one", checkedBackend("east", "node1", "10.1.1.6", "default/c", false), 2},
		{"without a pod", checkedBackend("east", "node1", "10.1.1.7", "", false), 3},
		{"it begins to terminate", checkedBackend("east", "node1", "10.1.1.7", "", true), 2},
	} {
		tabletest.Put(t, tables, tables.Backends, step.backend)
		status, got, weight := getHealth(t, at)
		wantStatus := http.StatusOK
		if step.want == 0 {
			wantStatus = http.StatusServiceUnavailable
		}
		want := healthCheckResponse{
			Service: lb.Name{Namespace: "default", Name: "shop"}, LocalEndpoints: step.want, ServiceProxyHealthy: true,
		}
		if status != wantStatus || got != want || weight != string(rune('0'+step.want)) {
			t.Errorf("%s: the answer is %d %+v, weight %s; want %d %+v",
				step.name, status, got, weight, wantStatus, want)
		}
	}
}

// A new agent serves the previous agent's responses until it has synced with
// Kubernetes, and then forgets deleted services.
func TestHealthChecksSurviveAgents(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "agent.sock")
	ctx, stop := context.WithCancel(t.Context())
	first, ports := newTestHealthChecks(t, socket, closedChannel())
	ended := make(chan error)
	go func() { ended <- first.Run(ctx) }()
	tabletest.Put(t, first.tables, first.tables.Services, checkedService("shop", 30300), checkedService("other", 30301))
	tabletest.Put(t, first.tables, first.tables.Backends,
		checkedBackend("east", "node1", "10.1.1.5", "default/b", false))
	for _, port := range []uint16{30300, 30301} {
		getHealth(t, ports.await(t, port, true))
	}
	stop()
	if err := <-ended; err != nil {
		t.Fatal(err)
	}

	synced := make(chan struct{})
	next, ports := newTestHealthChecks(t, socket, synced)
	tabletest.Run(t, next.Run)
	if status, got, _ := getHealth(t, ports.await(t, 30300, true)); status != http.StatusOK || got.LocalEndpoints != 1 {
		t.Errorf("before the next agent knows of any service it answers %d %+v", status, got)
	}
	if status, _, _ := getHealth(t, ports.await(t, 30301, true)); status != http.StatusServiceUnavailable {
		t.Errorf("of a service without backends on the node it answers %d", status)
	}
	tabletest.Put(t, next.tables, next.tables.Services, checkedService("shop", 30300))
	close(synced)
	ports.await(t, 30301, false)
	if status, got, _ := getHealth(t, ports.await(t, 30300, true)); status != http.StatusServiceUnavailable {
		t.Errorf("when the backend is known to be gone it answers %d %+v", status, got)
	}
	if _, kept := ReadAnswers(socket, next.log).get("default/other"); kept {
		t.Error("a service that is gone is remembered")
	}
}

// Ports are opened, moved and closed with the local cluster's services. A port
// that is in use is retried until it is free.
func TestHealthCheckPorts(t *testing.T) {
	tables, ports := runHealthChecks(t)
	ports.taken[30301] = true
	foreign := checkedService("shop", 30309)
	foreign.Cluster = "west"
	tabletest.Put(t, tables, tables.Services,
		foreign,
		checkedService("taken", 30301),
		checkedService("plain", 0),
		checkedService("shop", 30300))
	ports.await(t, 30300, true)
	tabletest.Put(t, tables, tables.Services, checkedService("shop", 30302))
	ports.await(t, 30300, false)
	ports.await(t, 30302, true)
	ports.await(t, 30301, false)
	ports.await(t, 30309, false)
	ports.mu.Lock()
	ports.taken[30301] = false
	ports.mu.Unlock()
	// Any change triggers a retry, without waiting for the timer.
	tabletest.Put(t, tables, tables.Services, checkedService("plain", 0))
	ports.await(t, 30301, true)
	tabletest.Remove(t, tables, tables.Services, "east/default/shop")
	ports.await(t, 30302, false)
	if status, got, _ := getHealth(t, ports.await(t, 30301, true)); status != http.StatusServiceUnavailable ||
		got.Service.Name != "taken" {
		t.Errorf("the other service answers %d %+v", status, got)
	}
}
