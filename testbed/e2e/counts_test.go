package e2e

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/observe/flow"
	"causeway/testbed"
)

// counted is a number of connections or requests, and how many of them failed.
type counted struct{ all, failed int }

// countsBed has a client on east/node1, and a Service for each load, so that all of a
// Service's traffic is known.
type countsBed struct {
	flowBed
	ui       string
	services map[string]netip.AddrPort
	// sent has what the clients have counted, by Service.
	sent map[string]counted
}

// countedServices has each Service's selector. Those whose names begin with l7 are
// balanced by the proxy.
var countedServices = map[string]string{
	"l4-node": "app: local", "l4-mesh": "web: any", "l4-refused": "half: deaf", "l4-empty": "app: none",
	"l7-node": "app: local", "l7-mesh": "web: any", "l7-refused": "half: deaf", "l7-opaque": "web: any",
	"l4-denied-peer": "app: far", "l4-denied-node": "app: local", "l4-denied-all": "web: any", "l4-denied-egress": "web: any",
	"l7-denied-peer": "app: far", "l7-rule-peer": "app: far", "l7-rule-node": "app: local", "l7-rule-h2": "app: far",
	"l4-rule-peer": "app: far", "l4-rule-egress": "web: any", "l7-rule-egress": "web: any",
	"l4-outage": "app: far", "l7-outage": "app: far",
}

func newCountsBed(t *testing.T) countsBed {
	p := newPolicyBed(t, testbed.Options{})
	b := countsBed{flowBed: flowBed{policyBed: p}, services: map[string]netip.AddrPort{}, sent: map[string]counted{}}
	b.client = p.party("east/default/client", "node1")
	b.near = p.web(p.party("east/default/near", "node2", "web=any", "half=deaf"))
	b.far = p.web(p.party("west/default/far", "node1", "web=any"))
	local := p.web(p.party("east/default/local", "node1", "web=any"))
	p.party("east/default/deaf", "node2", "half=deaf")

	declare := func(name, selector string) netip.AddrPort {
		annotations := global
		if strings.HasPrefix(name, "l7") {
			annotations += ", " + throughProxy
		}
		port := backendPort
		if name == "l7-opaque" {
			port = 7001
		}
		ips := p.declare(fmt.Sprintf(`{apiVersion: v1, kind: Service, metadata: {name: %s, annotations: {%s}},
  spec: {selector: {%s}, ports: [{port: 80, targetPort: %d}]}}`, name, annotations, selector, port), "west", "east")
		return netip.AddrPortFrom(addr(ips[0]), 80)
	}
	for name, selector := range countedServices {
		b.services[name] = declare(name, selector)
	}

	// Services are applied in order, so the last ones show that all are ready.
	for _, name := range []string{"l4-ready", "l7-ready"} {
		address := declare(name, "web: any")
		for _, backend := range []*party{local, b.near, b.far} {
			b.eventually(name+" reaches "+backend.name, func() string {
				_, body := b.get(b.client, address, "/")
				if !strings.HasPrefix(body, backend.name) || (name == "l7-ready" && strings.HasSuffix(body, "from "+b.client.v4.String())) {
					return "the response is " + body
				}
				return ""
			})
		}
	}
	b.ui, _ = startUI(t, "ui", "--node", "east/node1", "--dir", b.bed.Dir())
	return b
}

func (b countsBed) part(name string, test func(countsBed)) {
	b.flowBed.part(name, func(f flowBed) {
		b.flowBed = f
		test(b)
	})
}

// TestCounts compares the chart, the tiles, the metrics and troubleshoot with what the
// clients have counted.
func TestCounts(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	testenv.Tools(t, "curl")
	t.Parallel()
	b := newCountsBed(t)
	const noAnswer, post = "--connect-timeout 7", "-X POST"
	const onlyGET = `[{toPorts: [{ports: [{port: "8080"}], rules: {http: [{method: GET}]}}]}]`

	b.part("healthy", func(b countsBed) {
		for _, service := range []string{"l4-node", "l4-mesh", "l7-node", "l7-mesh"} {
			b.send(service, counted{all: 30}, "")
		}
		b.sendOpaque("l7-opaque", 12)
		b.compare("l4-node", "l4-mesh", "l7-node", "l7-mesh", "l7-opaque")
	})
	b.part("moves and retries", func(b countsBed) {
		b.send("l4-refused", counted{all: 30}, "")
		b.send("l7-refused", counted{all: 30}, "")
		b.send("l4-empty", counted{10, 10}, "")
		b.compare("l4-refused", "l7-refused", "l4-empty")
	})
	b.part("denied at the backends", func(b countsBed) {
		b.send("l4-denied-peer", counted{all: 30}, "")
		b.apply("west", about("far", "policyTypes: [Ingress]"))
		b.apply("east", about("local", "policyTypes: [Ingress]"), about("near", "policyTypes: [Ingress]"))
		b.send("l4-denied-peer", counted{10, 10}, noAnswer)
		b.send("l4-denied-node", counted{10, 10}, "--connect-timeout 1")
		b.send("l4-denied-all", counted{10, 10}, noAnswer)
		b.compare("l4-denied-peer", "l4-denied-node", "l4-denied-all")
		b.send("l7-denied-peer", counted{10, 10}, "")
		b.compare("l7-denied-peer")
	})
	b.part("denied at the client", func(b countsBed) {
		b.apply("east", about("client", "policyTypes: [Egress]"))
		b.send("l4-denied-egress", counted{10, 10}, noAnswer)
		b.compare("l4-denied-egress")
	})
	b.part("HTTP rules at the backends", func(b countsBed) {
		b.apply("west", ciliumAbout("far", "ingress: "+onlyGET))
		b.apply("east", ciliumAbout("local", "ingress: "+onlyGET))
		for service, flags := range map[string]string{"l7-rule-peer": "", "l7-rule-node": "", "l7-rule-h2": "--http2-prior-knowledge"} {
			b.send(service, counted{all: 15}, flags)
			b.send(service, counted{5, 5}, flags+" "+post)
		}

		// No proxy on the client's side reads these requests, so their connections count.
		b.send("l4-rule-peer", counted{5, 5}, post)
		b.sent["l4-rule-peer"] = counted{all: 5}
		b.compare("l7-rule-peer", "l7-rule-node", "l7-rule-h2", "l4-rule-peer")
	})
	b.part("HTTP rules at the client", func(b countsBed) {
		b.apply("east", ciliumAbout("client", "egress: "+onlyGET))
		for _, service := range []string{"l4-rule-egress", "l7-rule-egress"} {
			b.send(service, counted{all: 15}, "")
			b.send(service, counted{5, 5}, post)
		}
		b.compare("l4-rule-egress", "l7-rule-egress")
	})
	b.part("gateway", countsBed.countsGateway)
	b.part("denials after a wrap", countsBed.findsOldDenials)

	// The subtests delete their policies in both clusters, so this is none.
	b.kill(testbed.Victim{Kind: "cluster", Cluster: "west"})
	b.send("l7-outage", counted{10, 10}, "")
	b.send("l4-outage", counted{10, 10}, noAnswer)
	b.compare("l7-outage", "l4-outage")

	// No late record, such as that of a connection's end, has counted again.
	for service, want := range b.sent {
		b.wantCounts(service, want, false)
	}
}

// send makes requests at once, each on its own connection, and adds them to b.sent.
func (b countsBed) send(service string, want counted, flags string) {
	b.Helper()
	script := fmt.Sprintf(`for i in $(seq %d); do curl -s -o /dev/null -m 40 -w '%%{http_code}\n' %s http://%s/ & done; wait`,
		want.all, flags, b.services[service])
	out, _ := run(b.T, b.bed, "east/pod:client", "sh", "-c", script)

	all := len(strings.Fields(out))
	got := counted{all, all - strings.Count(out, "200\n")}
	if got != want {
		b.Errorf("%s: the client has counted %+v, want %+v: %q", service, got, want, out)
	}
	b.sent[service] = counted{b.sent[service].all + got.all, b.sent[service].failed + got.failed}
}

// sendOpaque opens connections that the proxy forwards without reading requests.
func (b countsBed) sendOpaque(service string, n int) {
	b.Helper()
	for range n {
		conn, err := b.client.dial("tcp", b.services[service], mayTake)
		b.must(err)
		b.must(echo(conn, 100, mayTake))
		conn.Close()
	}
	b.sent[service] = counted{all: n}
}

func (b countsBed) countsGateway() {
	e := newEdge(b.mesh)
	e.declare("edge-ready", "near", "")
	e.declare("edge-counted", "near", "")
	e.applyObjects(httpsGateway + "---\n" + e.secret(1))
	e.route(0, "edge-ready")
	e.applyObjects(versionedRoute(1, "edge-counted"))

	client := e.client(false, false)
	served := 0
	b.eventually("the new route serves", func() string {
		response, err := edgeGet(client)
		b.must(err)
		if response.Header.Get("Version") == "1" {
			served++
		}
		if served < 20 {
			return fmt.Sprint(served, " requests")
		}
		return ""
	})
	b.sent["edge-counted"] = counted{all: served}
	b.wantCounts("edge-counted", b.sent["edge-counted"], true)
}

// compare checks all four places. troubleshoot comes last, because it connects too.
func (b countsBed) compare(services ...string) {
	b.Helper()
	for _, service := range services {
		b.wantCounts(service, b.sent[service], true)
	}
	for _, service := range services {
		if got := b.troubleshootCount(service); got != b.sent[service] {
			b.Errorf("%s: troubleshoot has %+v, and the client %+v", service, got, b.sent[service])
		}
	}
}

// wantCounts waits for the chart, the graph behind the tiles and the metrics. The tiles
// themselves cover only the last minute, so they are checked if the load is recent.
func (b countsBed) wantCounts(service string, want counted, recent bool) {
	b.Helper()
	b.eventually(fmt.Sprintf("%s, whose clients have counted %+v", service, want), func() string {
		page := b.page("service?name=default/" + service)
		chart := chartCount(page)
		graph := b.graphCount(service)
		metrics := b.metricsCount(service)
		tile := errorsTile.FindStringSubmatch(page)
		found := fmt.Sprintf("chart %+v, graph %+v, metrics %+v, tile %q", chart, graph, metrics, tile)
		if chart != want || graph != want || metrics != want {
			return found
		}
		if recent && (tile == nil || tile[1] != fmt.Sprint(100*want.failed/want.all)) {
			return found
		}
		if recent {
			b.Logf("%-16s clients %v, chart %v, graph %v, metrics %v, errors %s%%", service, want, chart, graph, metrics, tile[1])
		}
		return ""
	})
}

func (b countsBed) page(path string) string {
	b.Helper()
	response, err := http.Get(b.ui + path)
	b.must(err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	b.must(err)
	return string(body)
}

var (
	errorsTile   = regexp.MustCompile(`<dt>Errors</dt><dd[^>]*>([\d.]+)%`)
	minutesTable = regexp.MustCompile(`(?s)<details id="minutes".*?</details>`)
	minuteCell   = regexp.MustCompile(`<td[^>]*>(\d+)(?: <span[^>]*>(\d+) failed)?`)
)

// chartCount sums the chart's table "Counts by minute".
func chartCount(page string) (c counted) {
	for _, cell := range minuteCell.FindAllStringSubmatch(minutesTable.FindString(page), -1) {
		all, _ := strconv.Atoi(cell[1])
		failed, _ := strconv.Atoi(cell[2])
		c = counted{c.all + all, c.failed + failed}
	}
	return c
}

func (b countsBed) graphCount(service string) counted {
	b.Helper()
	client := b.bed.Client("east", "node1")
	defer client.Close()
	g, err := client.Observer().Graph(b.Context(), flow.Mesh, flow.MaxWindow)
	b.must(err)

	var sum flow.Tally
	for _, e := range g.Hops().Edges {
		if e.Service == "default/"+service {
			sum.Add(e.Tally)
		}
	}
	return counted{int(sum.Connections + sum.Requests), int(sum.Failures.Total())}
}

// metricsCount sums causeway_service_results_total over the nodes that run.
func (b countsBed) metricsCount(service string) (c counted) {
	for _, node := range []string{"east/node1", "east/node2", "west/node1", "west/node2"} {
		client := b.bed.Client(splitPlace(node))
		var text strings.Builder
		err := client.Metrics(b.Context(), &text)
		client.Close()
		if strings.HasPrefix(node, "east/") {
			b.must(err)
		}

		for line := range strings.Lines(text.String()) {
			series, value, _ := strings.Cut(strings.TrimSpace(line), " ")
			if !strings.HasPrefix(series, "causeway_service_results_total{") || !strings.Contains(series, `"default/`+service+`"`) {
				continue
			}
			n, err := strconv.Atoi(value)
			b.must(err)
			c.all += n
			if !strings.Contains(series, `result="ok"`) {
				c.failed += n
			}
		}
	}
	return c
}

func (b countsBed) troubleshootCount(service string) counted {
	b.Helper()
	out, _ := run(b.T, b.bed, "east/node1", "sh", "-c", "clustermesh troubleshoot service/default/"+service+" -o json 2>/dev/null")
	var report struct {
		Flows struct {
			Connections, Requests int
			Failures              []struct {
				Count     int
				Uncounted bool
			}
		}
	}
	if err := json.Unmarshal([]byte(out), &report); err != nil {
		b.Fatalf("%v: %s", err, out)
	}

	c := counted{all: report.Flows.Connections + report.Flows.Requests}
	for _, f := range report.Flows.Failures {
		if !f.Uncounted {
			c.failed += f.Count
		}
	}
	return c
}

// findsOldDenials overwrites the buffers at both ends, and then looks for the denials
// of the earlier subtests.
func (b countsBed) findsOldDenials() {
	began := time.Now()
	agent := b.agent("east")
	b.eventually("the buffers wrap", func() string {
		for range 300 {
			conn, err := b.client.dial("tcp", b.far.at(7001), mayTake)
			b.must(err)
			conn.Close()
		}
		nodes, err := agent.Observer().Nodes(b.Context(), flow.Mesh)
		b.must(err)
		for _, n := range nodes {
			if strings.HasSuffix(n.Node, "/node1") && n.Complete.Before(began) {
				return n.Node + " still has older records"
			}
		}
		return ""
	})

	client := "&ip=" + b.client.v4.String()
	for _, c := range []struct {
		query string
		// want rows have this text, and name their policy.
		text string
		want int
	}{
		{"service=default/l4-denied-peer&verdict=dropped", ">default/l4-denied-peer<", 10},
		{"verdict=dropped&to-cluster=west&kind=policy" + client, ">default/l4-denied-peer<", 10},
		{"service=default/l4-denied-node&failure=denied", ">default/l4-denied-node<", 10},
		{"service=default/l7-rule-peer&verdict=dropped", ">default/l7-rule-peer<", 5},
		{"service=default/l7-rule-peer&failure=any", ">default/l7-rule-peer<", 5},
		{"service=default/l7-rule-node&verdict=dropped", ">default/l7-rule-node<", 5},
		{"service=default/l4-rule-peer&verdict=dropped", "POST", 5},
		{"verdict=dropped&kind=request&to-cluster=west" + client, ">default/l7-rule-h2<", 5},
	} {
		b.eventually(c.query, func() string {
			rows := strings.Split(b.page("flows?"+c.query), `class="flow"`)[1:]
			found := 0
			for _, row := range rows {
				if strings.Contains(row, c.text) && strings.Contains(row, "policy-link") {
					found++
				}
			}
			if found != c.want {
				return fmt.Sprintf("%d of %d rows have %q and a policy, want %d", found, len(rows), c.text, c.want)
			}
			b.Logf("%s: %d denials", c.query, found)
			return ""
		})
	}
}
