package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/benchgate"
	"causeway/testbed/internal/kubeapi"

	"golang.org/x/sync/errgroup"
)

const routesPath = "/apis/gateway.networking.k8s.io/v1/namespaces/default/httproutes"

// numberedRoute has its own host name and two header filters.
const numberedRoute = `{"apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": {"name": "route-%d"},
"spec": {"parentRefs": [{"name": "edge"}], "hostnames": ["route-%[1]d.example"], "rules": [{"backendRefs": [{"name": "web", "port": 80}], "filters": [
  {"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [{"name": "x-route", "value": "%[1]d"}]}},
  {"type": "ResponseHeaderModifier", "responseHeaderModifier": {"set": [{"name": "x-route", "value": "%[1]d"}]}}]}]}}`

// routeBench creates routes and requests them from the external host.
type routeBench struct {
	site
	api    *kubeapi.Client
	client *http.Client
	// errors counts responses other than 404 and the route's 200.
	errors int
}

// TestGatewayPropagation measures the time from creating a route to its first
// 200. It uses the full size only with CAUSEWAY_PROMISES=1.
func TestGatewayPropagation(t *testing.T) {
	testenv.Release(t, testenv.Gateway)
	testenv.Measures(t)
	present := 200
	added := 20
	if measurePromises {
		present = 5000
		added = 200
	}
	bed := mustUp(t, testbed.Options{Clusters: []string{"east"}, Nodes: 1, Kubernetes: true, Gateway: true, NodeGrace: time.Hour})
	s := site{&kubeMesh{kube: &kube{T: t, bed: bed}, namespace: "default"}}
	s.create("east", sitePod("web", "web"), siteService("web", "web", "", ""), siteGateway)
	edge := netip.AddrPortFrom(s.addresses("gateway/edge", 2)[0], 80)
	b := &routeBench{site: s, api: s.api("east"), client: &http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return bed.Internals().DialIn(ctx, bed.Internals().WorldNS(), network, edge.String())
		},
	}}}
	defer b.client.CloseIdleConnections()
	b.fill(present)
	s.waitServers(edge.Addr(), fmt.Sprintf("route-%d.example", present-1), "web")

	var total, stored []time.Duration
	pace := time.NewTicker(100 * time.Millisecond)
	defer pace.Stop()
	for i := present; i < present+added; i++ {
		<-pace.C
		start := time.Now()
		if err := b.createRoute(i); err != nil {
			t.Fatal(err)
		}
		stored = append(stored, time.Since(start))
		b.awaitRoute(i)
		total = append(total, time.Since(start))
		if !b.served(i - present) {
			b.errors++
		}
	}
	t.Logf("%d routes, %d added: apply to first 200 p50 %v, p99 %v; the API server's share p50 %v, p99 %v; %d errors", present, added,
		percentileOf(total, 50), percentileOf(total, 99), percentileOf(stored, 50), percentileOf(stored, 99), b.errors)
	state := mustState(t, bed)
	proxy := b.rss(b.gatewayProxy(state))
	t.Logf("RSS: gateway proxy %.0f MB, controller %.0f MB, agent %.0f MB", proxy,
		b.rss(state.Clusters[0].Kubernetes.Processes["controller"].PID), b.rss(state.Clusters[0].Nodes[0].Agent.PID))
	if b.errors > 0 {
		t.Errorf("%d requests failed while routes were added", b.errors)
	}
	promiseWithin(t, fmt.Sprintf("apply to first 200 with %d routes, p99", present), percentileOf(total, 99), 50*time.Millisecond)
	promiseRecorded(t, fmt.Sprintf("gateway proxy RSS in MB with %d routes", present), proxy,
		benchgate.Gate{Recorded: 85, Target: 60, Tolerance: 0.25, LowerIsBetter: true})
}

func (b *routeBench) createRoute(i int) error {
	return b.api.Send(b.Context(), http.MethodPost, routesPath, "application/json", json.RawMessage(fmt.Sprintf(numberedRoute, i)), nil)
}

// fill creates n routes and waits until all have their status.
func (b *routeBench) fill(n int) {
	start := time.Now()
	var creating errgroup.Group
	creating.SetLimit(4)
	for i := range n {
		creating.Go(func() error { return b.createRoute(i) })
	}
	if err := creating.Wait(); err != nil {
		b.Fatal(err)
	}
	created := time.Since(start)
	b.waitField("gateway/edge", ".status.listeners[0].attachedRoutes", strconv.Itoa(n))
	attached := time.Since(start)
	// Listing the routes would load the API server more than their statuses do.
	written := regexp.MustCompile(`/httproutes/route-\d+/status.*"code":200`)
	b.eventually("the routes' statuses", func() string {
		log, err := os.ReadFile(b.bed.AuditLog("east"))
		if got := len(written.FindAllIndex(log, -1)); err != nil || got < n {
			return fmt.Sprintf("%d of %d are written (%v)", got, n, err)
		}
		return ""
	})
	b.Logf("%d routes: created after %.1f s, counted in attachedRoutes after %.1f s, all with a status after %.1f s",
		n, created.Seconds(), attached.Seconds(), time.Since(start).Seconds())
}

func (b *routeBench) awaitRoute(i int) {
	poll := time.NewTicker(time.Millisecond)
	defer poll.Stop()
	for deadline := time.Now().Add(time.Minute); !b.served(i); <-poll.C {
		if time.Now().After(deadline) {
			b.Fatalf("route %d is not served", i)
		}
	}
}

func (b *routeBench) served(i int) bool {
	request, _ := http.NewRequestWithContext(b.Context(), http.MethodGet, "http://edge/hostname", nil)
	request.Host = fmt.Sprintf("route-%d.example", i)
	response, err := b.client.Do(request)
	if err != nil {
		b.errors++
		return false
	}
	defer response.Body.Close()
	_, err = io.Copy(io.Discard, response.Body)
	ok := err == nil && response.StatusCode == http.StatusOK && response.Header.Get("X-Route") == strconv.Itoa(i)
	if !ok && response.StatusCode != http.StatusNotFound {
		b.errors++
	}
	return ok
}

// gatewayProxy returns the PID of the only node's gateway proxy.
func (b *routeBench) gatewayProxy(state *testbed.State) int {
	all, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range all {
		command, _ := os.ReadFile(dir + "/cmdline")
		cgroup, _ := os.ReadFile(dir + "/cgroup")
		if strings.Contains(string(command), "proxy\x00") && strings.Contains(string(command), "\x00--gateway") && strings.Contains(string(cgroup), "/"+state.ID+"/") {
			pid, _ := strconv.Atoi(filepath.Base(dir))
			return pid
		}
	}
	b.Fatal("no gateway proxy runs")
	return 0
}

// rss returns a process's resident memory in MB.
func (b *routeBench) rss(pid int) float64 {
	var size, resident int
	statm, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	if err == nil {
		_, err = fmt.Sscan(string(statm), &size, &resident)
	}
	if err != nil {
		b.Fatal(err)
	}
	return float64(resident*os.Getpagesize()) / 1e6
}
