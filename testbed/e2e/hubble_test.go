package e2e

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	flowpb "github.com/cilium/cilium/api/v1/flow"
	observerpb "github.com/cilium/cilium/api/v1/observer"
	"sigs.k8s.io/yaml"

	"causeway/agent"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

const (
	hubbleTrace   = "4bf92f3577b34da6a3ce929d0e0e4736"
	hubbleService = `{apiVersion: v1, kind: Service,
  metadata: {name: shop, namespace: store, annotations: {service.cilium.io/global: "true", service.cilium.io/lb-l7: enabled}},
  spec: {selector: {app: shop}, ports: [{name: http, port: 80, targetPort: 8080}]}}`
)

// hubbleBed runs the hubble CLI on east/node1.
type hubbleBed struct {
	*mesh
	program string
	// server holds the flags that select a listener.
	server []string
}

var hubbleNode = testbed.Target{Cluster: "east", Node: "node1"}

func (h hubbleBed) with(server ...string) hubbleBed { h.server = server; return h }

func (h hubbleBed) argv(args string) []string {
	return slices.Concat([]string{h.program}, strings.Fields(args), h.server)
}

// try returns the CLI's standard output and error, and its exit code.
func (h hubbleBed) try(args string) (string, string, int) {
	h.Helper()
	var out, stderr bytes.Buffer
	code, err := h.bed.Exec(h.Context(), hubbleNode, h.argv(args), testbed.Stdio{Out: &out, Err: &stderr})
	if err != nil {
		h.Fatalf("hubble %s: %v", args, err)
	}
	return out.String(), stderr.String(), code
}

// prints waits until the CLI's output matches an expression.
func (h hubbleBed) prints(args, want string) {
	h.Helper()
	h.eventually("hubble "+args, func() string {
		out, stderr, code := h.try(args)
		if !regexp.MustCompile(want).MatchString(out + stderr) {
			return fmt.Sprintf("exit code %d, want output that matches %q:\n%s%s", code, want, out, stderr)
		}
		return ""
	})
}

// describe names a flow's ends and type, and its HTTP request or status.
func (h hubbleBed) describe(line string) string {
	h.Helper()
	var r observerpb.GetFlowsResponse
	if err := json.Unmarshal([]byte(line), &r); err != nil || r.GetFlow() == nil {
		h.Fatalf("not a flow: %v: %s", err, line)
	}
	f := r.GetFlow()
	name := func(e *flowpb.Endpoint) string { return e.ClusterName + "/" + e.Namespace + "/" + e.PodName }
	s := fmt.Sprintf("%s > %s %s", name(f.Source), name(f.Destination), f.Verdict)
	if http := f.GetL7().GetHttp(); http.GetCode() != 0 {
		s += fmt.Sprint(" ", http.Code)
	} else if http != nil {
		s += " " + strings.TrimPrefix(http.Url, "http://shop")
	}
	for _, p := range f.IngressDeniedBy {
		s += " by " + p.Name
	}
	return s
}

// observes waits until "hubble observe" returns exactly these flows. With set,
// their order and repetitions do not count.
func (h hubbleBed) observes(args string, set bool, want ...string) {
	h.Helper()
	h.eventually("hubble observe "+args, func() string {
		out, stderr, code := h.try("observe -o json " + args)
		var got []string
		for line := range strings.Lines(out) {
			got = append(got, h.describe(line))
		}
		if set {
			slices.Sort(got)
			slices.Sort(want)
			got = slices.Compact(got)
		}
		if code != 0 || !slices.Equal(got, want) {
			return fmt.Sprintf("exit code %d, %s\ngot:\n%s\nwant:\n%s", code, stderr, strings.Join(got, "\n"), strings.Join(want, "\n"))
		}
		return ""
	})
}

// background runs a command on the node, and returns a function that reads its
// next line of output.
func (h hubbleBed) background(argv ...string) (next func() string, stop func()) {
	ctx, cancel := context.WithTimeout(h.Context(), 3*time.Minute)
	r, w := io.Pipe()
	done := make(chan struct{})
	go func() {
		defer close(done)
		code, err := h.bed.Exec(ctx, hubbleNode, argv, testbed.Stdio{Out: w, Err: w})
		w.CloseWithError(fmt.Errorf("exit code %d: %v", code, err))
	}()
	stop = func() { cancel(); r.Close(); <-done }
	h.Cleanup(stop)
	lines := bufio.NewScanner(r)
	return func() string {
		h.Helper()
		for lines.Scan() {
			// On a busy machine, a node may time out and return.
			if !strings.HasPrefix(lines.Text(), `{"node_status"`) {
				return lines.Text()
			}
		}
		h.Fatalf("%q: %v", argv, lines.Err())
		return ""
	}, stop
}

// get requests a URL from the client pod and returns the status, or 000.
func (h hubbleBed) get(url string, options ...string) string {
	h.Helper()
	out, _ := run(h.T, h.bed, "east/pod:client", slices.Concat([]string{"curl", "-sg", "-m", "30", "-H", "Host: shop", "-o", "/dev/null", "-w", "%{http_code}", url}, options)...)
	return out
}

func (h hubbleBed) request(status int, options ...string) {
	h.Helper()
	if got := h.get(fmt.Sprintf("%sstatus/%d?token=secret", h.shop, status), options...); got != fmt.Sprint(status) {
		h.Fatalf("status %s, want %d", got, status)
	}
}

// The flows of newHubbleBed's pods.
const (
	clientToShop  = "east/web/client > west/store/shop FORWARDED"
	shopToClient  = "west/store/shop > east/web/client FORWARDED"
	clientToCache = "east/web/client > east/data/cache FORWARDED"
	cacheToClient = "east/data/cache > east/web/client FORWARDED"
	clientToVault = "east/web/client > west/bank/vault"
)

func shopFlows(statuses ...int) (flows []string) {
	for _, status := range statuses {
		flows = append(flows, fmt.Sprintf("%s /status/%d", clientToShop, status), fmt.Sprintf("%s %d", shopToClient, status))
	}
	return flows
}

// newHubbleBed has a client in east that can reach cache in east and the L7
// Service shop in west. A policy isolates vault in west.
func newHubbleBed(t *testing.T) (h hubbleBed, cache, vault *testbed.PodStatus) {
	h = hubbleBed{program: testenv.HubbleCLI(t), mesh: &mesh{T: t, bed: mustUp(t, testbed.Options{})}}
	h.server = []string{"--server", "unix://" + filepath.Join(h.bed.Dir(), "east", "node1", "hubble.sock")}
	h.configure()
	server := func(cluster, node, namespace, name string) *testbed.PodStatus {
		return h.pod(testbed.PodSpec{
			Cluster: cluster, Node: node, Namespace: namespace, Name: name, Labels: map[string]string{"app": name}, ReadyPort: backendPort,
			Command: []string{"clustermesh", "testbed", "serve", "--name", name},
		})
	}
	h.pod(testbed.PodSpec{Cluster: "east", Node: "node1", Namespace: "web", Name: "client", Labels: map[string]string{"app": "client"}, Command: []string{"sleep", "infinity"}})
	server("west", "node1", "store", "shop")
	cache, vault = server("east", "node2", "data", "cache"), server("west", "node2", "bank", "vault")
	b := policyBed{h.mesh}
	b.apply("west", written("NetworkPolicy", "lock, namespace: bank", "podSelector: {}, policyTypes: [Ingress]"))
	for _, cluster := range []string{"west", "east"} {
		results, err := b.agent(cluster).ApplyServices(t.Context(), []byte(hubbleService))
		b.must(err)
		h.shop = "http://" + results[0].ClusterIPs[0] + "/"
	}
	h.eventually("the first request", func() string {
		h.get(h.shop+"status/204", "-m", "2")
		if out, stderr, _ := h.try("observe --http-status 204"); out == "" {
			return "no flow: " + stderr
		}
		return ""
	})
	return h, cache, vault
}

// configure restarts the node's agent with both TCP listeners.
func (h hubbleBed) configure() {
	b := policyBed{h.mesh}
	file := filepath.Join(h.bed.Dir(), "east", "node1", "agent.yaml")
	doc, err := os.ReadFile(file)
	b.must(err)
	var cfg agent.Config
	b.must(yaml.Unmarshal(doc, &cfg))
	cfg.Hubble = agent.HubbleConfig{Listen: "0.0.0.0:7959", Loopback: "127.0.0.1:14245"}
	doc, err = yaml.Marshal(cfg)
	b.must(err)
	b.must(os.WriteFile(file, doc, 0o600))
	victim, err := testbed.ParseVictim("agent", "east/node1")
	b.must(err)
	b.must(h.bed.Kill(h.Context(), victim))
	b.must(h.bed.Start(h.Context(), victim))
}

// makeTraffic follows its HTTP requests, and returns the flag that selects
// the flows since its start.
func (h hubbleBed) makeTraffic(cache, vault *testbed.PodStatus) (since string) {
	since = "--since " + time.Now().Format(time.RFC3339Nano) + " "
	next, stop := h.background(h.argv("observe -o json --follow --protocol http " + since)...)
	for _, status := range []int{200, 404, 418} {
		if status == 404 {
			h.request(status, "-H", "traceparent: 00-"+hubbleTrace+"-00f067aa0ba902b7-01")
		} else {
			h.request(status)
		}
		if got := []string{h.describe(next()), h.describe(next())}; !slices.Equal(got, shopFlows(status)) {
			h.Errorf("--follow: got %q, want %q", got, shopFlows(status))
		}
	}
	stop()
	if got := h.get("http://" + netip.AddrPortFrom(cache.Address6, backendPort).String()); got != "200" {
		h.Fatalf("cache over IPv6: status %s", got)
	}
	h.eventually("the denial", func() string {
		if got := h.get("http://"+netip.AddrPortFrom(vault.Address, backendPort).String(), "-m", "0.5"); got != "000" {
			h.Fatalf("vault: status %s", got)
		}
		if out, stderr, _ := h.try("observe --verdict DROPPED --to-pod bank/vault"); out == "" {
			return "no flow: " + stderr
		}
		return ""
	})
	return since
}

// The unmodified hubble CLI returns exactly the traffic that the test made.
func TestHubbleCLI(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	testenv.Tools(t, "curl")
	t.Parallel()
	h, cache, vault := newHubbleBed(t)
	h.prints("status", `(?s)Healthcheck .*: Ok\n.*Connected Nodes: 4/4\n`)
	h.prints("list nodes", `^NAME.*\neast/node1 +Connected.*\neast/node2 +Connected.*\nwest/node1 +Connected.*\nwest/node2 +Connected.*\n$`)

	since := h.makeTraffic(cache, vault)
	h.observes(since+"--protocol http", false, shopFlows(200, 404, 418)...)
	h.observes("--last 3 --protocol http", false, shopFlows(404, 418)[1:]...)
	h.observes(since+"--first 1 --protocol http", false, shopFlows(200)[0])
	h.observes("--http-status 404", false, shopFlows(404)[1])
	h.observes("--http-status 4+ --not --http-status 404", false, shopFlows(418)[1])
	h.observes("--trace-id "+hubbleTrace, false, shopFlows(404)...)
	h.observes(since+"--to-service store/shop --type l7", false, shopFlows(200)[0], shopFlows(404)[0], shopFlows(418)[0])
	h.observes(since+"--to-service store/nothing", false)
	h.observes(since+"--namespace data", true, clientToCache, cacheToClient)
	h.observes(since+"--from-namespace web --to-namespace data --ipv4", false)
	h.observes(since+"--verdict DROPPED", true, clientToVault+" DROPPED by lock")
	h.observes(since+"--cluster west --namespace data", true)
	h.observes(since+"--cluster west --label app=vault --not --namespace store", true, clientToVault+" FORWARDED", clientToVault+" DROPPED by lock")
	h.prints("list namespaces -o wide", `(?s)data +east\nweb +east\n.*bank +west\nstore +west\n$`)
	h.prints("observe --cel-expression true", `InvalidArgument.*cel_expression is not supported`)
	if out, _, _ := h.try("observe --all -o json"); strings.Contains(out, "secret") {
		t.Errorf("a query string was recorded:\n%s", out)
	}
	out, _, _ := h.try("observe --print-node-name --print-policy-names " + since)
	t.Logf("hubble observe:\n%s", out)

	if info, err := os.Stat(strings.TrimPrefix(h.server[1], "unix://")); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the socket: %v, %v", info, err)
	}
	h.with("--server", "127.0.0.1:14245").observes("--trace-id "+hubbleTrace, false, shopFlows(404)...)
	h.overMTLS()
	next, _ := h.background("clustermesh", "hubble")
	if line := next(); !strings.HasPrefix(line, "serving Hubble's API on 127.0.0.1:4245") {
		t.Fatal(line)
	}
	h.with().observes(since+"--protocol http", false, shopFlows(200, 404, 418)...)
	h.with().observes(since+"--verdict DROPPED", true, clientToVault+" DROPPED by lock")

	h.withFailures()
}

// withFailures checks that results are partial, and name what is missing.
func (h hubbleBed) withFailures() {
	b := policyBed{h.mesh}
	kill := func(kind, where string) {
		victim, err := testbed.ParseVictim(kind, where)
		b.must(err)
		b.must(h.bed.Kill(h.Context(), victim))
	}
	kill("node", "east/node2")
	h.prints("status", `Connected Nodes: 3/4\nUnavailable Nodes: 1\n  - east/node2\n`)
	h.with().prints("list nodes", `east/node2 +Unavailable`)
	h.prints("observe --http-status 404", `(?s)HTTP/1.1 404 .*1 nodes are unavailable: east/node2`)
	kill("cluster", "west")
	h.prints("status", `(?s)Connected Nodes: 1/.*  - west/`)
	h.prints("observe --http-status 404", `(?s)HTTP/1.1 404 .*are unavailable: .*west/`)
}

// overMTLS checks that only a certificate issued for Hubble works.
func (h hubbleBed) overMTLS() {
	address := net.JoinHostPort(mustState(h.T, h.bed).Clusters[0].Nodes[0].Address.String(), "7959")
	for purpose, works := range map[string]bool{"hubble": true, "xds": false} {
		dir := filepath.Join(h.bed.Dir(), "certs-"+purpose)
		if _, err := h.cli("certs", "issue", "--for", purpose, "--out", dir); err != nil {
			h.Fatal(err)
		}
		client := h.with("--server", address, "--tls", "--tls-server-name", "hubble.causeway.internal", "--tls-ca-cert-files", dir+"/ca.crt",
			"--tls-client-cert-file", dir+"/client.crt", "--tls-client-key-file", dir+"/client.key")
		if works {
			client.observes("--trace-id "+hubbleTrace, false, shopFlows(404)...)
		} else if out, _, code := client.try("observe"); code == 0 || out != "" {
			h.Errorf("with a certificate for %s: exit code %d: %s", purpose, code, out)
		}
	}
	if out, _, code := h.with("--server", address).try("observe"); code == 0 || out != "" {
		h.Errorf("without TLS: exit code %d: %s", code, out)
	}
}
