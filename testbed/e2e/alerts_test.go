package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/port"
	"causeway/k8s/install"
	"causeway/testbed"
)

// prometheus scrapes a test-bed's agents and evaluates the chart's alerting rules.
type prometheus struct {
	*mesh
	address string
}

// syntheticMetrics are synthetic metrics for faults that a test-bed cannot inject.
const syntheticMetrics = `# TYPE causeway_store_members gauge
causeway_store_members{state="silent"} 1
# TYPE causeway_store_quota_used_ratio gauge
causeway_store_quota_used_ratio 1
# TYPE causeway_certificate_expiry_timestamp_seconds gauge
causeway_certificate_expiry_timestamp_seconds{certificate="peer west"} %[1]d
# TYPE causeway_workload_ca_renewal_failing gauge
causeway_workload_ca_renewal_failing 1
# TYPE causeway_global_dns_zones gauge
causeway_global_dns_zones{delegation="broken"} 1
# TYPE causeway_resource_lost_total counter
causeway_resource_lost_total{resource="identities"} %[1]d
causeway_resource_used{resource="identities"} 65280
causeway_resource_capacity{resource="identities"} 65280
causeway_resource_best_effort{resource="identities"} 0
# TYPE causeway_companion_restarts_total counter
causeway_companion_restarts_total{companion="proxy"} %[1]d000
# TYPE causeway_service_results_total counter
causeway_service_results_total{service="made/up",result="refused"} %[1]d000
# TYPE causeway_gateway_requests_total counter
causeway_gateway_requests_total{gateway="Gateway/made/up",route="HTTPRoute/made/up",code="500"} %[1]d000
# TYPE causeway_gateway_failures_total counter
causeway_gateway_failures_total{gateway="Gateway/made/up",route="HTTPRoute/made/up"} %[1]d000
`

// watchedBy starts Prometheus, with the rules' durations shortened to a second.
func (m *mesh) watchedBy(broken *atomic.Bool) *prometheus {
	m.Helper()
	rules := regexp.MustCompile(`for: \w+`).ReplaceAllString(install.Rules, "for: 1s")
	rules = regexp.MustCompile(`\[\d+[mh]\]`).ReplaceAllString(rules, "[10s]")
	return m.watchedWith(rules, broken)
}

// watchedWith starts a Prometheus that scrapes a node of each cluster.
func (m *mesh) watchedWith(rules string, broken *atomic.Bool) *prometheus {
	m.Helper()
	mux := http.NewServeMux()
	mux.HandleFunc("/{cluster}/{node}", func(w http.ResponseWriter, r *http.Request) {
		client := m.bed.Client(r.PathValue("cluster"), r.PathValue("node"))
		defer client.Close()
		if err := client.Metrics(r.Context(), w); err != nil {
			http.Error(w, err.Error(), http.StatusBadGateway)
		}
	})
	mux.HandleFunc("/made-up", func(w http.ResponseWriter, _ *http.Request) {
		if broken.Load() {
			fmt.Fprintf(w, syntheticMetrics, time.Now().Add(24*time.Hour).Unix())
		}
	})
	metrics := httptest.NewServer(mux)
	m.Cleanup(metrics.Close)
	var jobs strings.Builder
	for _, at := range []string{"east/node1", "west/node1", "made-up"} {
		fmt.Fprintf(&jobs, "- {job_name: %s, metrics_path: /%s, static_configs: [{targets: [%q]}]}\n", strings.ReplaceAll(at, "/", "-"), at, metrics.Listener.Addr())
	}
	return m.startPrometheus(map[string]string{
		"rules.yaml":      rules,
		"prometheus.yaml": "global: {scrape_interval: 1s, evaluation_interval: 1s}\nrule_files: [rules.yaml]\nscrape_configs:\n" + jobs.String(),
	})
}

// startPrometheus runs Prometheus with files, which include prometheus.yaml.
func (m *mesh) startPrometheus(files map[string]string, flags ...string) *prometheus {
	m.Helper()
	dir := m.TempDir()
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			m.Fatal(err)
		}
	}
	p := &prometheus{m, port.Reserve(m)}
	log, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		m.Fatal(err)
	}
	cmd := exec.Command("prometheus", append(flags, "--config.file="+filepath.Join(dir, "prometheus.yaml"), "--storage.tsdb.path="+filepath.Join(dir, "data"), "--web.listen-address="+p.address)...)
	cmd.Stdout = log
	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		m.Fatal(err)
	}
	m.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		_ = log.Close()
		if text, err := os.ReadFile(log.Name()); m.Failed() {
			m.Logf("Prometheus: %s%v", text, err)
		}
	})
	return p
}

// firing lists the firing alerts, or the reason why the query failed.
func (p *prometheus) firing() (names []string, err error) {
	resp, err := (&http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}).Get("http://" + p.address + "/api/v1/alerts")
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	var answer struct {
		Data struct {
			Alerts []struct {
				State  string
				Labels map[string]string
			}
		}
	}
	if err := json.NewDecoder(resp.Body).Decode(&answer); err != nil {
		return nil, err
	}
	for _, a := range answer.Data.Alerts {
		if a.State == "firing" {
			names = append(names, a.Labels["alertname"])
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// wait until these alerts fire, or, if none is given, no alert does.
func (p *prometheus) wait(why string, alerts ...string) {
	p.Helper()
	p.eventually(why, func() string {
		firing, err := p.firing()
		if err != nil {
			return err.Error()
		}
		if len(alerts) == 0 && len(firing) > 0 {
			return fmt.Sprintf("%q still fire", firing)
		}
		for _, a := range alerts {
			if !slices.Contains(firing, a) {
				return fmt.Sprintf("%s does not fire; %q do", a, firing)
			}
		}
		return ""
	})
}

// TestAlerts triggers each alert with a fault, and then resolves it.
func TestAlerts(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Tools(t, "prometheus")
	t.Parallel()
	m := newMeshOf(t, testbed.Options{})
	var broken atomic.Bool
	p := m.watchedBy(&broken)
	p.wait("before anything is broken")
	raised := map[string]bool{}
	for _, fault := range []struct {
		what        string
		breaks, end func() error
		alerts      []string
	}{
		{"a cluster that is cut off", func() error { return m.bed.Partition(t.Context(), testbed.Partition{A: "east", B: "west", Loss: 100}) }, func() error { return m.bed.HealAll(t.Context()) },
			[]string{"CausewayPeerNotConnected", "CausewayStoreAway", "CausewayProblems", "CausewayServiceFailedOver"}},
		{"an agent that is gone", func() error { m.kill(testbed.Victim{Kind: "agent", Cluster: "west", Node: "node2"}); return nil }, func() error { m.start(testbed.Victim{Kind: "agent", Cluster: "west", Node: "node2"}); return nil },
			[]string{"CausewayNodeNotAlive"}},
		{"a node that is cut off from a peer", func() error {
			return m.bed.Partition(t.Context(), testbed.Partition{A: "east", B: "west/node2", Loss: 100})
		}, func() error { return m.bed.HealAll(t.Context()) }, []string{"CausewayNodesUnreachable"}},
		{"packets that are lost", func() error { return m.bed.Partition(t.Context(), testbed.Partition{A: "east", B: "west", Loss: 20}) }, func() error { return m.bed.HealAll(t.Context()) },
			[]string{"CausewayPacketsLost"}},
		{"a full map", func() error { m.overfill(); return nil }, func() error { m.deleteWide("first"); m.deleteWide("second"); return nil },
			[]string{"CausewayMapFull", "CausewayMapFilling"}},
		{"a service without backends", func() error {
			for _, c := range []string{"east", "west"} {
				for _, n := range m.nodesOf(c) {
					if _, err := m.bed.DeletePod(t.Context(), c, "shop-"+n, 0); err != nil {
						return err
					}
				}
			}
			return nil
		}, func() error {
			// With only one cluster repaired, the Service would count as failed over.
			m.server("east", "node1", "shop-again")
			m.server("west", "node1", "shop-again")
			return nil
		},
			[]string{"CausewayServiceWithoutBackends"}},
		{"what a bed has not", func() error { broken.Store(true); return nil }, func() error { broken.Store(false); return nil },
			[]string{"CausewayStoreMemberAway", "CausewayStoreFull", "CausewayCertificateEnds",
				"CausewayServiceFailing", "CausewayRouteFailing", "CausewayWorkloadCANotRenewed",
				"CausewayCompanionRestarting", "CausewayDNSDelegation", "CausewayResourceExhausted", "CausewayResourceFilling"}},
	} {
		if err := fault.breaks(); err != nil {
			t.Fatalf("%s: %v", fault.what, err)
		}
		p.wait(fault.what, fault.alerts...)
		if err := fault.end(); err != nil {
			t.Fatalf("after %s: %v", fault.what, err)
		}
		p.wait("after " + fault.what)
		for _, a := range fault.alerts {
			raised[a] = true
		}
	}
	page, err := os.ReadFile("../../docs/use/monitoring.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, rule := range regexp.MustCompile(`alert: (\w+)`).FindAllStringSubmatch(install.Rules, -1) {
		if !raised[rule[1]] {
			t.Errorf("nothing here has raised %s", rule[1])
		}
		if !strings.Contains(string(page), "| `"+rule[1]+"` |") {
			t.Errorf("docs/use/monitoring.md#alerts does not explain %s", rule[1])
		}
	}
}
