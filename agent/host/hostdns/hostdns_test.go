package hostdns

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"causeway/agent/internal/services"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/k8s/clustersetdns"
	"causeway/lb"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// background runs a task until the test ends or stop is called.
func background(t *testing.T, task func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- task(ctx) }()
	stop = sync.OnceFunc(func() { cancel(); must(t, <-done) })
	t.Cleanup(stop)
	return stop
}

// serve returns a handler's UDP address.
func serve(t *testing.T, handler dns.Handler) netip.AddrPort {
	udp, err := net.ListenPacket("udp", "127.0.0.1:0")
	must(t, err)
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	background(t, func(ctx context.Context) error { return clustersetdns.ServeHandler(ctx, handler, udp, tcp) })
	return netip.MustParseAddrPort(udp.LocalAddr().String())
}

// ask returns the sorted answers to "TYPE NAME", or else the response code.
func ask(server netip.AddrPort, question string) string {
	kind, name, _ := strings.Cut(question, " ")
	m, _, err := (&dns.Client{Timeout: tabletest.Timeout}).Exchange(new(dns.Msg).SetQuestion(name+".", dns.StringToType[kind]), server.String())
	if err != nil {
		return err.Error()
	}
	var all []string
	for _, rr := range m.Answer {
		all = append(all, strings.TrimPrefix(rr.String(), rr.Header().String()))
	}
	slices.Sort(all)
	if len(all) == 0 {
		return dns.RcodeToString[m.Rcode]
	}
	return strings.Join(all, ",")
}

// testHost is a server, and the agent that feeds it.
type testHost struct {
	*testing.T
	server   *server
	at       netip.AddrPort
	file     string
	tables   *table.Tables
	complete atomic.Bool
}

func newHost(t *testing.T) *testHost {
	s := newServer(settings{Domain: "cluster.local"}, nil)
	return &testHost{T: t, server: s, at: serve(t, s), file: filepath.Join(t.TempDir(), "stand-ins")}
}

func (h *testHost) startAgent() (stop func()) {
	h.tables = tabletest.New(h.T)
	node := identity.Node{Cluster: "vms", ClusterID: 9, Name: "vm1", Address: netip.MustParseAddr("192.0.2.1")}
	deriver := services.New(h.tables, node, func(_ string, ip netip.Addr) string {
		if !ip.IsPrivate() {
			return "it is public"
		}
		return ""
	}, table.NewRefusals())
	deriver.EnableSyntheticIPs(SyntheticCIDR, h.file)
	background(h.T, deriver.Run)
	cfg := Config{Tables: h.tables, View: deriver.View, Complete: h.complete.Load}
	current := map[lb.Name]bool{}
	return background(h.T, func(ctx context.Context) error {
		return feed(ctx, cfg, func(u update) error { h.server.zone.apply(u, current); return nil })
	})
}

func (h *testHost) declare(all ...lb.Service) {
	tabletest.Put(h.T, h.tables, h.tables.Services, all...)
}

func (h *testHost) await(question string, want any) {
	h.Helper()
	ctx, cancel := context.WithTimeout(h.Context(), tabletest.Timeout)
	defer cancel()
	for ask(h.at, question) != fmt.Sprint(want) {
		if !wait.Sleep(ctx, 10*time.Millisecond) {
			h.Fatalf("%s: got %s, want %s", question, ask(h.at, question), want)
		}
	}
}

const shop, shopSet = "shop.default.svc.cluster.local", "shop.default.svc.clusterset.local"

func TestNames(t *testing.T) {
	h := newHost(t)
	h.await("A "+shop, "SERVFAIL")
	stop := h.startAgent()
	h.await("A "+shop, "NXDOMAIN")
	export := tabletest.Shop("west", 2, "10.2.0.2", func(s *lb.Service) { s.Name = lb.DerivedName(s.Name) })
	h.declare(export, tabletest.Shop("west", 2, "10.2.0.1", func(s *lb.Service) {
		s.Global = false
		s.Shared = false
	}))
	h.await("A "+shop, "10.2.0.2")
	h.await("AAAA "+shop, "NOERROR")
	h.declare(tabletest.Shop("east", 1, "10.1.0.1", func(s *lb.Service) {
		s.ClusterIPs = append(s.ClusterIPs, netip.MustParseAddr("fd00::1"))
		s.Ports[0].Name = "http"
	}))
	h.await("A "+strings.ToUpper(shop), "10.1.0.1")
	h.await("AAAA "+shop, "fd00::1")
	h.await("SRV _http._tcp."+shop, "0 1 80 "+shop+".")
	h.await("A "+shopSet, "10.2.0.2")
	h.declare(tabletest.Shop("vms", 9, "10.9.0.1"))
	h.await("A "+shop, "10.9.0.1")
	h.await("AAAA "+shop, "NOERROR")

	// The next agent keeps the export until it has read all peers.
	stop()
	h.startAgent()
	h.declare(tabletest.Shop("vms", 9, "10.9.0.2"))
	h.await("A "+shop, "10.9.0.2")
	h.await("A "+shopSet, "10.2.0.2")
	h.complete.Store(true)
	h.await("A "+shopSet, "10.9.0.2")
}

func TestHeadlessNames(t *testing.T) {
	h := newHost(t)
	h.startAgent()
	headless := func(s *lb.Service) {
		s.Headless = true
		s.ClusterIPs = nil
	}
	h.declare(tabletest.Shop("east", 1, "::", headless), tabletest.Shop("west", 2, "::", headless),
		tabletest.Shop("north", 3, "::", headless, func(s *lb.Service) { s.Shared = false }))
	named := tabletest.Backend("west", 2, "10.2.1.5")
	named.Hostname = "db-0"
	tabletest.Put(t, h.tables, h.tables.Backends, named, tabletest.Backend("east", 1, "10.1.1.5"), tabletest.Backend("north", 3, "10.3.1.5"))
	h.await("A "+shop, "10.1.1.5,10.2.1.5")
	h.await("A db-0."+shop, "10.2.1.5")
	h.await("A db-0.west."+shopSet, "10.2.1.5")
	tabletest.Put(t, h.tables, h.tables.Liveness, tabletest.Dead("east", "node1", true))
	h.await("SRV "+shop, "0 1 8080 db-0.west."+shop+".")
	h.declare(tabletest.Shop("east", 1, "::", headless, func(s *lb.Service) { s.PublishNotReady = true }))
	h.await("A "+shop, "10.1.1.5,10.2.1.5")
}

func TestStandInsSurviveARestart(t *testing.T) {
	// Find two names with one hash.
	var first, second string
	var ip netip.Addr
	for seen := map[netip.Addr]string{}; first == ""; seen[ip] = second {
		second = fmt.Sprint("s", len(seen))
		ip, _ = lb.AllocateClusterIP(SyntheticCIDR, lb.Name{Namespace: "default", Name: second}, func(netip.Addr) bool { return false })
		first = seen[ip]
	}
	h := newHost(t)
	h.complete.Store(true)
	want := map[string]netip.Addr{first: ip, second: ip.Next()}
	for _, order := range [][]string{{first, second}, {second, first}} {
		stop := h.startAgent()
		h.await("A default.svc.cluster.local", "NXDOMAIN")
		for _, name := range order {
			h.declare(tabletest.Shop("west", 2, "198.51.100.1", func(s *lb.Service) {
				s.Name.Name = name
				if name == first {
					s.ClusterIPs = nil
				}
			}))
			h.await("A "+name+".default.svc.cluster.local", want[name])
		}
		stop()
	}
}

func TestForwardingSkipsFailedServers(t *testing.T) {
	responding := func(code int) netip.AddrPort {
		return serve(t, dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) { _ = w.WriteMsg(new(dns.Msg).SetRcode(q, code)) }))
	}
	silent := serve(t, dns.HandlerFunc(func(dns.ResponseWriter, *dns.Msg) {}))
	servers := []netip.AddrPort{silent, responding(dns.RcodeRefused), responding(dns.RcodeNameError)}
	at := serve(t, newServer(settings{Domain: "cluster.local"}, func() []netip.AddrPort { return servers }))
	if got := ask(at, "A printer.cluster.local"); got != "NXDOMAIN" {
		t.Errorf("got %s, want the last server's NXDOMAIN", got)
	}
}

func TestResolvConfIsRestored(t *testing.T) {
	target := filepath.Join(t.TempDir(), "target")
	link := filepath.Join(t.TempDir(), "link")
	const original = "#nameserver 192.0.2.9\nnameserver 192.0.2.1 # first\nnameserver fe80::1%eth0"
	must(t, os.WriteFile(target, []byte(original), 0o644))
	must(t, os.Symlink(target, link))
	for _, want := range []string{ownLines + original, ownLines + original, original} {
		must(t, editResolvConf(link, want != original))
		if got, _ := os.ReadFile(target); string(got) != want {
			t.Errorf("the file is %q, want %q", got, want)
		}
		if got := fmt.Sprint(upstreams(link)); got != "[192.0.2.1:53 [fe80::1%eth0]:53]" {
			t.Errorf("the upstream servers are %s", got)
		}
	}
}
