package e2e

import (
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/agent"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

const (
	inEU = "causeway.io/only-clusters: region=eu"
	// largeResponse is the size of the response at /large.
	largeResponse = 1_000_000
)

// fleetBed is clusters of one node, each with a client and a backend. The backends
// run in the test, so that it also sees mirrored requests and failed attempts.
type fleetBed struct {
	*publicBed
	clusters []string
	clients  map[string]*party

	mu sync.Mutex
	// seen counts requests by path and cluster.
	seen map[string]map[string]int
}

func newFleetBed(t *testing.T, o testbed.Options, dnsZones ...string) *fleetBed {
	o.Nodes = 1
	o.Clusters = slices.Sorted(maps.Keys(o.Localities))
	o.GlobalDNS = agent.GlobalDNSConfig{Zones: dnsZones}
	b := &fleetBed{
		publicBed: &publicBed{policyBed: newPolicyBed(t, o), gateways: map[string]netip.Addr{}, servers: map[string]netip.Addr{}},
		clusters:  o.Clusters, clients: map[string]*party{}, seen: map[string]map[string]int{},
	}
	for _, cluster := range b.clusters {
		b.servers[cluster] = b.clusterState(cluster).Nodes[0].Address
		unused := b.servers[cluster].As4()
		unused[3] = 200
		b.gateways[cluster] = netip.AddrFrom4(unused)
		for _, name := range []string{"client", "shop"} {
			b.pod(testbed.PodSpec{
				Cluster: cluster, Node: "node1", Name: name, Labels: map[string]string{"app": name},
				Command: []string{"sleep", "infinity"},
			})
		}
		b.clients[cluster] = &party{netns: b.bed.Internals().PodNS(cluster, "client")}
		b.serve(cluster)
	}
	return b
}

// serve runs a cluster's backend. It fails requests to /retry.
func (b *fleetBed) serve(cluster string) {
	var listener net.Listener
	b.must(host.InNS(b.bed.Internals().PodNS(cluster, "shop"), func() (err error) {
		listener, err = net.Listen("tcp4", ":8080")
		return err
	}))
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		b.mu.Lock()
		if b.seen[r.URL.Path] == nil {
			b.seen[r.URL.Path] = map[string]int{}
		}
		b.seen[r.URL.Path][cluster]++
		b.mu.Unlock()
		w.Header().Set(testbed.ServedByHeader, cluster)
		switch r.URL.Path {
		case "/retry":
			w.WriteHeader(http.StatusServiceUnavailable)
		case "/large":
			w.Write(make([]byte, largeResponse))
		}
	})}
	go server.Serve(listener)
	b.Cleanup(func() { server.Close() })
}

// received returns how many requests for a path each cluster's backend has got.
func (b *fleetBed) received(path string) map[string]int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return maps.Clone(b.seen[path])
}

func fleetService(name string, annotations ...string) string {
	return fmt.Sprintf(`{apiVersion: v1, kind: Service,
  metadata: {name: %s, annotations: {service.cilium.io/global: "true", %s}},
  spec: {selector: {app: shop}, ports: [{name: http, port: 80, targetPort: 8080}]}}`, name, strings.Join(annotations, ", "))
}

// service applies one manifest in all clusters, and returns its IP in each.
func (b *fleetBed) service(name string, annotations ...string) map[string]netip.Addr {
	ips := map[string]netip.Addr{}
	for _, cluster := range b.clusters {
		ips[cluster] = netip.MustParseAddr(b.declare(fleetService(name, annotations...), cluster)[0])
	}
	return ips
}

// request returns the cluster that has served a request, or else the status code
// or "failed".
func (b *fleetBed) request(from string, to netip.Addr, path string, timeout time.Duration) string {
	conn, err := b.clients[from].dial("tcp", netip.AddrPortFrom(to, 80), timeout)
	if err != nil {
		return "failed"
	}
	defer conn.Close()
	defer time.AfterFunc(timeout, func() { conn.Close() }).Stop()
	switch response, err := roundTrip(conn, "GET", path); {
	case err != nil:
		return "failed"
	case response.StatusCode != http.StatusOK:
		return strconv.Itoa(response.StatusCode)
	default:
		return response.Header.Get(testbed.ServedByHeader)
	}
}

// awaitResults waits until 40 requests in a row have all of these results, and no other.
func (b *fleetBed) awaitResults(when, from string, to map[string]netip.Addr, path string, want ...string) {
	b.Helper()
	b.eventually(fmt.Sprintf("%s, %s from %s", when, path, from), func() string {
		got := map[string]int{}
		for range 40 {
			result := b.request(from, to[from], path, 2*time.Second)
			got[result]++
			if !slices.Contains(want, result) {
				return fmt.Sprintf("%v, want %v", got, want)
			}
		}
		if len(got) < len(want) {
			return fmt.Sprintf("%v, want %v", got, want)
		}
		return ""
	})
}

// wantCrossing downloads from a Service, and checks the sum of all agents' counts.
func (b *fleetBed) wantCrossing(from, service string, to netip.Addr, crossing string) {
	b.Helper()
	b.request(from, to, "/large", time.Minute)
	b.eventually("the bytes of "+service, func() string {
		var sum float64
		var all strings.Builder
		for _, cluster := range b.clusters {
			b.must(b.agent(cluster).Metrics(b.Context(), &all))
		}
		for line := range strings.Lines(all.String()) {
			if containsEach(line, `causeway_crossing_bytes_total{crossing="`+crossing, `service="default/`+service+`"`) {
				n, _ := strconv.ParseFloat(strings.Fields(line)[1], 64)
				sum += n
			}
		}
		// Headers and earlier requests add to the payload.
		if sum < largeResponse || sum > 1.5*largeResponse {
			return fmt.Sprintf("%.0f have crossed a %s, want %d", sum, crossing, largeResponse)
		}
		b.Logf("%s: %.0f bytes across a %s, for a response of %d", service, sum, crossing, largeResponse)
		return ""
	})
}
