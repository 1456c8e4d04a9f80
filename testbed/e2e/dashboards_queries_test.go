package e2e

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"causeway/observe/api"
)

// scrapedBy starts a Prometheus with features, which gives targets the labels of
// the chart's PodMonitor. Both clusters have the same node IPs there. With external,
// they also get the label cluster, with other names than Causeway's, as from Thanos.
func (b flowBed) scrapedBy(features string, external bool) *prometheus {
	config := "global: {scrape_interval: 1s}\nscrape_configs:\n- job_name: causeway-system/causeway-agent\n  static_configs:\n"
	for i, node := range []string{"east/node1", "east/node2", "west/node1", "west/node2"} {
		cfg, _ := b.agentConfig(node)
		// A reverse proxy keeps the negotiation of the format.
		target := httptest.NewServer(&httputil.ReverseProxy{
			Rewrite: func(r *httputil.ProxyRequest) {
				r.Out.URL = &url.URL{Scheme: "http", Host: "agent", Path: api.PathMetrics}
			},
			Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, "unix", cfg.Socket)
			}},
		})
		b.Cleanup(target.Close)

		cluster := ""
		if external {
			cluster = "prod-" + cfg.Cluster.Name
		}
		config += fmt.Sprintf("  - {targets: [%q], labels: {cluster: %q, instance: '192.0.2.%d:7964', pod: causeway-agent-%d, namespace: causeway-system, container: agent, endpoint: metrics}}\n",
			target.Listener.Addr(), cluster, i%2, i)
	}
	return b.startPrometheus(map[string]string{"prometheus.yaml": config}, "--enable-feature="+features)
}

// ask calls Prometheus' HTTP API.
func (p *prometheus) ask(path string, form url.Values, data any) error {
	client := &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Get("http://" + p.address + "/api/v1/" + path + "?" + form.Encode())
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	response := struct {
		Error string
		Data  any
	}{Data: data}
	if err := json.NewDecoder(resp.Body).Decode(&response); err != nil || response.Error != "" {
		return fmt.Errorf("%s: %s %v", resp.Status, response.Error, err)
	}
	return nil
}

type promSample struct {
	Metric map[string]string
	Value  [2]any
}

func (s promSample) number() float64 {
	n, _ := strconv.ParseFloat(fmt.Sprint(s.Value[1]), 64)
	return n
}

// samples evaluates a query, and leaves out results that are not a number.
func (p *prometheus) samples(query string) ([]promSample, error) {
	var data struct{ Result []promSample }
	err := p.ask("query", url.Values{"query": {query}}, &data)
	return slices.DeleteFunc(data.Result, func(s promSample) bool { return math.IsNaN(s.number()) }), err
}

func (p *prometheus) values(query string) (all []float64, err error) {
	samples, err := p.samples(query)
	for _, s := range samples {
		all = append(all, s.number())
	}
	return all, err
}

// lacksData describes a query that has no result with all the labels.
func (p *prometheus) lacksData(query string, labels ...string) string {
	samples, err := p.samples(query)
	if slices.ContainsFunc(samples, func(s promSample) bool {
		return !slices.ContainsFunc(labels, func(name string) bool { return s.Metric[name] == "" })
	}) {
		return ""
	}
	return fmt.Sprintf("\n%s\nhas no data with the labels %q: %v %v", query, labels, samples, err)
}

// lacksExemplar describes a query whose exemplars do not include the trace.
func (p *prometheus) lacksExemplar(query, trace string) string {
	var data []struct {
		Exemplars []struct{ Labels map[string]string }
	}
	err := p.ask("query_exemplars", url.Values{"query": {query}}, &data)
	label := "trace_id"
	if strings.Contains(query, "hubble_") {
		label = "traceID"
	}
	for _, series := range data {
		for _, x := range series.Exemplars {
			if x.Labels[label] == trace {
				return ""
			}
		}
	}
	return fmt.Sprintf("\n%s\nhas no exemplar with %s=%s: %v", query, label, trace, err)
}

type grafanaPanel struct {
	Title   string
	Panels  []grafanaPanel
	Targets []grafanaQuery
}

type grafanaQuery struct {
	Expr, LegendFormat string
	Exemplar           bool
}

type grafanaDashboard struct {
	grafanaPanel
	Templating struct{ List []grafanaVariable }
}

type grafanaVariable struct {
	Name, Type, Definition, Regex string
	AllValue                      string
	Query                         any
}

func readDashboards(t *testing.T, pattern string, want int) (all []grafanaDashboard) {
	t.Helper()
	files, _ := filepath.Glob(pattern)
	if len(files) != want {
		t.Fatalf("%s matches %d files, want %d", pattern, len(files), want)
	}
	for _, file := range files {
		var d grafanaDashboard
		text, err := os.ReadFile(file)
		if err == nil {
			err = json.Unmarshal(text, &d)
		}
		if err != nil || len(d.queries()) == 0 {
			t.Fatalf("%s has no queries: %v", file, err)
		}
		all = append(all, d)
	}
	return all
}

func (p grafanaPanel) queries() []grafanaQuery {
	all := slices.DeleteFunc(slices.Clone(p.Targets), func(q grafanaQuery) bool { return q.Expr == "" })
	for _, inner := range p.Panels {
		all = append(all, inner.queries()...)
	}
	return all
}

var (
	grafanaRanges = map[string]string{"__rate_interval": "1m", "__range": "1h"}
	grafanaName   = regexp.MustCompile(`\$\{?([a-z_]+)\}?`)
	labelValues   = regexp.MustCompile(`^label_values\((.*), (\w+)\)$`)
	legendLabel   = regexp.MustCompile(`\{\{(\w+)\}\}`)
)

func interpolate(query string, values map[string]string) string {
	return grafanaName.ReplaceAllStringFunc(query, func(name string) string {
		if value, known := values[strings.Trim(name, "${}")]; known {
			return value
		}
		return name
	})
}

// options returns the entries of a variable's menu, as Grafana computes them.
func (p *prometheus) options(v grafanaVariable, values map[string]string) (options []string, err error) {
	call := labelValues.FindStringSubmatch(interpolate(v.Definition, values))
	if call == nil {
		return nil, fmt.Errorf("cannot parse %s", v.Definition)
	}
	var found []string
	err = p.ask("label/"+call[2]+"/values", url.Values{"match[]": {call[1]}}, &found)
	part := regexp.MustCompile(strings.TrimSuffix(cmp.Or(v.Regex, "/(.*)/")[1:], "/"))
	for _, value := range found {
		if m := part.FindStringSubmatch(value); m != nil {
			options = append(options, m[1])
		}
	}
	return options, err
}

// emptyQueries lists a dashboard's queries without data. Variables that are not
// in selection have their default.
func (p *prometheus) emptyQueries(d grafanaDashboard, selection map[string]string) (problems string) {
	values := maps.Clone(grafanaRanges)
	for _, v := range d.Templating.List {
		if v.Type != "query" {
			values[v.Name] = fmt.Sprint(v.Query)
			continue
		}
		options, err := p.options(v, values)
		chosen := selection[v.Name]
		if len(options) == 0 || (chosen != "" && !slices.Contains(options, chosen)) {
			return fmt.Sprintf("the variable %s has the options %q, want %q: %v", v.Name, options, chosen, err)
		}
		values[v.Name] = cmp.Or(chosen, v.AllValue, options[0])
	}
	for _, q := range d.queries() {
		var labels []string
		for _, m := range legendLabel.FindAllStringSubmatch(q.LegendFormat, -1) {
			labels = append(labels, m[1])
		}
		// The fallback would hide a query that never matches. Only failure counts may
		// rely on it.
		query := interpolate(q.Expr, values)
		if strings.Contains(query, "rate(") && selection == nil && !strings.Contains(query, "retries") {
			query = strings.TrimSuffix(query, " or vector(0)")
		}
		problems += p.lacksData(query, labels...)
		if q.Exemplar && p.lacksExemplar(query, meshTrace) != "" {
			problems += p.lacksExemplar(query, gatewayTrace)
		}
	}
	return problems
}
