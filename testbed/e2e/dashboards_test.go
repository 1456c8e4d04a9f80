package e2e

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"causeway/agent"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/testbed"
)

// monitoredGateway takes the Gateway's address, and a certificate and its key.
const monitoredGateway = `apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: web}
spec:
  gatewayClassName: causeway
  addresses: [{value: %s}]
  listeners:
  - {name: http, protocol: HTTP, port: 80}
  - {name: https, protocol: HTTPS, port: 443, tls: {certificateRefs: [{name: tls}]}}
---
{apiVersion: v1, kind: Secret, metadata: {name: tls}, stringData: {tls.crt: %q, tls.key: %q}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: web}]
  rules:
  - {matches: [{path: {value: /shop}}], backendRefs: [{name: shop, port: 80}]}
  - {matches: [{path: {value: /down}}], backendRefs: [{name: empty, port: 80}]}
`

const (
	meshTrace    = "4bf92f3577b34da6a3ce929d0e0e4736"
	gatewayTrace = "0af7651916cd43dd8448eb211c80319c"
)

type monitoredBed struct {
	flowBed
	gateway *party
	// exported is the file to which east/node1 exports.
	exported string
}

// Every query of the chart's dashboards, and of Hubble's, returns data from a
// real Prometheus, and exemplars hold the trace IDs that the clients sent.
func TestDashboards(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	testenv.Tools(t, "prometheus")
	t.Parallel()
	b := newMonitoredBed(t)
	text := b.scrapedBy("exemplar-storage", false)
	protobuf := b.scrapedBy("exemplar-storage,native-histograms", false)
	external := b.scrapedBy("exemplar-storage", true)
	b.countsBytesOnce(text)
	defer b.keepBusy()()

	chosen := map[string]string{
		"cluster": "east", "node": "node1", "namespace": "default", "gateway": "Gateway/default/web", "route": "HTTPRoute/default/shop",
		"source_namespace": "default",
	}
	for _, d := range readDashboards(t, "../../deploy/helm/causeway/dashboards/*.json", 6) {
		for _, selection := range []map[string]string{nil, chosen} {
			b.eventually(d.Title, func() string { return text.emptyQueries(d, selection) })
			b.eventually(d.Title+", with an external label", func() string { return external.emptyQueries(d, selection) })
		}
	}
	for _, p := range []*prometheus{text, protobuf} {
		for selector, trace := range map[string]string{
			"hubble_http_requests_total": meshTrace, "hubble_http_request_duration_seconds_bucket": meshTrace,
			"causeway_l7_request_duration_seconds_bucket": meshTrace, "causeway_gateway_request_duration_seconds_bucket": gatewayTrace,
			`hubble_http_request_duration_seconds_bucket{reporter="server"}`: gatewayTrace,
		} {
			b.eventually("exemplars of "+selector, func() string { return p.lacksExemplar(selector, trace) })
		}
	}
	b.fillsHubblesDashboards(text)
	b.replaysExport()
	b.reportsFailedExport()
}

func (b flowBed) agentConfig(node string) (cfg agent.Config, file string) {
	file = filepath.Join(b.bed.Dir(), node, "agent.yaml")
	doc, err := os.ReadFile(file)
	b.must(err)
	b.must(yaml.Unmarshal(doc, &cfg))
	return cfg, file
}

func newMonitoredBed(t *testing.T) monitoredBed {
	b := monitoredBed{exported: filepath.Join(t.TempDir(), "flows.json"),
		policyBed: newPolicyBed(t, testbed.Options{Localities: map[string]identity.Locality{
			"east": {Region: "eu", Zone: "a"}, "east/node2": {Zone: "b"}, "west": {Region: "us", Zone: "a"},
		}})}
	cfg, file := b.agentConfig("east/node1")
	cfg.Flows.Export.File.Path = b.exported
	doc, err := yaml.Marshal(cfg)
	b.must(err)
	b.must(os.WriteFile(file, doc, 0o600))
	restarted := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	b.kill(restarted)
	b.start(restarted)
	b.flowBed = newFlowBed(b.policyBed)

	ca, err := pki.NewAuthority("sites", time.Now())
	b.must(err)
	pair, err := ca.Issue(pki.Request{User: "sites", Server: true, Hosts: []string{"shop"}}, time.Now())
	b.must(err)
	unused := cfg.Node.Address.As4()
	unused[3] = 200
	b.gateway = &party{name: "gateway", v4: netip.AddrFrom4(unused)}
	applyBed{mesh: b.mesh}.gateway(fmt.Sprintf(monitoredGateway, b.gateway.v4, pair.Cert, pair.Key), "apply", "-f", "-")
	b.eventually("the gateway serves", func() string {
		if _, body := b.get(b.outside, b.gateway.at(80), "/shop"); !strings.Contains(body, " from ") {
			return "the response is " + body
		}
		return ""
	})
	return b
}

// countsBytesOnce has backends echo bodies at L4, at L7 and through the gateway.
// Their sizes differ, so that a wrong sum tells which path is miscounted.
func (b monitoredBed) countsBytesOnce(p *prometheus) {
	const megabyte = 1e6
	for i, path := range [][2]*party{{b.client, b.shop}, {b.client, b.sales}, {b.outside, b.gateway}} {
		body := strings.Repeat("x", megabyte<<i)
		conn, err := b.connect(path[0], path[1].at(80))
		b.must(err)
		conn.SetDeadline(time.Now().Add(time.Minute))
		fmt.Fprintf(conn, "POST /shop HTTP/1.1\r\nHost: shop\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
		got, err := io.ReadAll(conn)
		conn.Close()
		if len(got) < len(body) {
			b.Fatalf("%s responded with %.100s: %v", path[1].name, got, err)
		}
	}
	for metric, want := range map[string]float64{
		"causeway_cluster_sent_bytes_total": 14, "causeway_cluster_received_bytes_total": 14,
		`causeway_service_sent_bytes_total{service="default/shop"}`: 1,
	} {
		b.eventually(metric, func() string {
			// Headers and retransmissions add to the payload.
			if got, err := p.values("sum(" + metric + ")"); err != nil || len(got) != 1 || got[0] < want*megabyte || got[0] > 1.12*want*megabyte {
				return fmt.Sprintf("%v, %v; want %v MB", got, err, want)
			}
			return ""
		})
	}
}

// keepBusy makes every kind of traffic that a dashboard shows, until stop.
func (b monitoredBed) keepBusy() (stop func()) {
	locked := b.party("east/default/locked", "node1")
	b.apply("east",
		ciliumAbout("locked", `egress: [{toEntities: [cluster], toPorts: [{ports: [{port: "53"}], rules: {dns: [{matchPattern: "*.good.example"}]}}]}]`),
		written("NetworkPolicy", `trial, annotations: {causeway.io/audit: "true"}`, "podSelector: {matchLabels: {app: near}}, policyTypes: [Ingress]"))
	const brief = 500 * time.Millisecond
	ctx, cancel := context.WithCancel(b.Context())
	var clients sync.WaitGroup
	for _, send := range []func(){
		func() { b.get(b.client, b.shop.at(80), "/") },
		func() { b.get(b.client, netip.AddrPortFrom(b.shop.v6, 80), "/") },
		func() { b.get(b.client, b.sales.at(80), "/", "Traceparent: 00-"+meshTrace+"-00f067aa0ba902b7-01") },
		func() {
			b.get(b.outside, b.gateway.at(80), "/shop", "Traceparent: 00-"+gatewayTrace+"-00f067aa0ba902b7-01")
		},
		func() { b.get(b.outside, b.gateway.at(80), "/down") },
		func() { b.get(b.outside, b.gateway.at(80), "/unrouted") },
		func() { b.get(b.outside, b.gateway.at(443), "/without-tls") },
		func() { b.get(b.client, b.empty.at(80), "/") },
		func() {
			if conn, err := locked.dial("tcp", b.far.at(7001), brief); err == nil {
				conn.Close()
			}
		},
		func() { b.client.lookUp("udp", b.dns.v4, "api.plain.example") },
		func() { locked.lookUp("udp", b.dns.v4, "api.good.example") },
		func() { locked.lookUp("udp", b.dns.v4, "api.bad.example") },
		func() { b.client.pings(b.far.v4, brief) },
		func() { b.client.pings(b.far.v6, brief) },
	} {
		clients.Go(func() {
			for send(); wait.SleepErr(ctx, brief) == nil; {
				send()
			}
		})
	}
	return func() { cancel(); clients.Wait() }
}

// fillsHubblesDashboards runs the queries of the dashboards that Cilium ships.
func (b monitoredBed) fillsHubblesDashboards(p *prometheus) {
	module, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/cilium/cilium").Output()
	b.must(err)
	values := map[string]string{
		"cluster": "", "reporter": "client", "source_namespace": ".*", "source_workload": ".*", "destination_namespace": ".*", "destination_workload": ".*",
	}
	maps.Copy(values, grafanaRanges)
	// These need kube-state-metrics, or failures that this test-bed does not have.
	skipped := []string{"kube_pod_owner", `rcode!="No Error"`, "without (destination)"}
	for _, d := range readDashboards(b.T, strings.TrimSpace(string(module))+"/install/kubernetes/cilium/files/hubble/dashboards/*.json", 4) {
		for _, q := range d.queries() {
			if !slices.ContainsFunc(skipped, func(text string) bool { return strings.Contains(q.Expr, text) }) {
				b.eventually(d.Title, func() string { return p.lacksData(interpolate(q.Expr, values)) })
			}
		}
	}
}

func (b monitoredBed) replaysExport() {
	cli := testenv.HubbleCLI(b.T)
	b.eventually("the hubble CLI replays the export", func() string {
		out, err := exec.Command(cli, "observe", "--input-file", b.exported, "--all", "--trace-id", meshTrace).CombinedOutput()
		if err != nil || !containsEach(string(out), "default/client", "http-request FORWARDED", "HTTP/1.1 200") {
			return fmt.Sprintf("%v: %.1000s", err, out)
		}
		return ""
	})
}

func (b monitoredBed) reportsFailedExport() {
	client := b.agent("east")
	await := func(want bool) {
		b.eventually("the status of the export", func() string {
			status, err := client.Status(b.Context())
			if err != nil || slices.ContainsFunc(status.ProblemDetails, func(p api.Problem) bool { return p.ID == problem.FlowExport }) != want {
				return fmt.Sprintf("%v, want a problem: %t", err, want)
			}
			return ""
		})
	}
	// A rename replaces the file at once, so the agent cannot create it in between.
	b.must(os.Symlink(b.TempDir(), b.exported+".link"))
	b.must(os.Rename(b.exported+".link", b.exported))
	await(true)
	b.must(os.Remove(b.exported))
	await(false)
}
