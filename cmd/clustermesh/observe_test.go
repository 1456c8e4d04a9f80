package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/netip"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/observe/flow/flowjoin"
)

// sampleMesh serves fixed records, as if the cluster north were down.
type sampleMesh struct {
	flow.Observer
	records []*flow.Record
}

func (m sampleMesh) Observe(ctx context.Context, q flow.Query, yield func(flow.Item) error) error {
	long := time.Unix(1, 0)
	err := yield(flow.Item{Nodes: []flow.NodeState{
		{Node: "east/e1", Started: long, Complete: long}, {Node: "west/w1", Started: long, Complete: long},
		{Node: "north/", Error: "not responding"},
	}})
	matcher, _ := q.Compile()
	for _, r := range m.records {
		if matcher.Match(r) {
			err = errors.Join(err, yield(flow.Item{Record: r}))
		}
	}
	err = errors.Join(err, yield(flow.Item{Lost: &flow.Lost{Node: "east/e1", Count: 3, Where: flow.InProxy}}))
	if q.Follow {
		<-ctx.Done()
	}
	return err
}

// observedAgent has connections from the source ports 1001 (answered), 1002
// (denied) and 1003 (lost), and a request from 1004.
func observedAgent(t *testing.T, others map[string]string) string {
	var m sampleMesh
	end := func(cluster, node, namespace, pod, ip string, port uint16) flow.End {
		return flow.End{IP: netip.MustParseAddr(ip), Port: port, Who: &flow.Who{
			Cluster: cluster, Node: node, Namespace: namespace, Pod: pod + "-0", Workload: pod, Labels: map[string]string{"app": pod, "tier": "a"},
		}}
	}
	add := func(port uint16, to flow.End, at flow.Direction, r flow.Record) {
		r.Sequence = uint64(len(m.records))
		r.Time = time.Date(2025, 6, 1, 11, 59, len(m.records), 0, time.UTC)
		r.Source = end("east", "e1", "web", "client", "10.1.0.1", port)
		r.Destination = to
		r.Direction = at
		r.Protocol = "TCP"
		r.Node = "west/w1"
		if at == flow.Egress {
			r.Node = "east/e1"
			r.Service = &flow.Service{Name: lb.Name{Namespace: to.Namespace, Name: to.Workload}}
		}
		m.records = append(m.records, &r)
	}
	cart := end("west", "w1", "shop", "cart", "10.2.0.1", 80)
	db := end("west", "w1", "data", "db", "fd00::1", 5432)
	opened := flow.Record{Kind: flow.KindConnection, Event: flow.Opened, Verdict: flow.Forwarded}
	closed := flow.Record{Kind: flow.KindConnection, Event: flow.Closed, Verdict: flow.Forwarded, Total: flow.Counts{Bytes: 10, ReplyPackets: 1, ReplyBytes: 20}}
	add(1001, cart, flow.Egress, closed)
	add(1001, cart, flow.Ingress, closed)
	add(1002, db, flow.Egress, opened)
	add(1002, db, flow.Ingress, flow.Record{Kind: flow.KindPolicy, Verdict: flow.Dropped, Reason: "denied by policy", Policies: []flow.Policy{{Kind: "NetworkPolicy", Namespace: "data", Name: "deny"}}})
	add(1003, cart, flow.Egress, opened)
	add(1004, cart, flow.Egress, flow.Record{Kind: flow.KindRequest, Verdict: flow.Forwarded, Request: &flow.Request{
		Protocol: "http/1.1", Method: "GET", Path: "/" + clitest.HostileName, Status: 503, Latency: time.Millisecond, TraceID: strings.Repeat("ab", 16),
	}})
	mux := http.NewServeMux()
	api.HandleObserver(mux, m)
	for route, body := range others {
		mux.HandleFunc(route, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, body) })
	}
	return clitest.ServeAgent(t, mux)
}

func TestObserveJoinsBothEnds(t *testing.T) {
	t.Parallel()
	got := runCLI(t, nil, "observe", "--socket", observedAgent(t, nil))
	want := result{cli.ExitOK, `Jun  1 11:59:00.000 east/web/client-0 (10.1.0.1:1001) → west/shop/cart-0 (10.2.0.1:80) TCP via shop/cart  established, east/e1 → west/w1; closed; 10 B sent, 20 B received
Jun  1 11:59:02.000 east/web/client-0 (10.1.0.1:1002) → west/data/db-0 ([fd00::1]:5432) TCP via data/db  dropped at west/w1 (ingress): denied by policy NetworkPolicy data/deny
Jun  1 11:59:04.000 east/web/client-0 (10.1.0.1:1003) → west/shop/cart-0 (10.2.0.1:80) TCP via shop/cart  sent by east/e1, never arrived at west/w1
Jun  1 11:59:05.000 east/web/client-0 (10.1.0.1:1004) → west/shop/cart-0 (10.2.0.1:80) TCP via shop/cart  http/1.1 GET /x\x1b[2J\u202e\u009b: 503 in 1ms; trace abababababababababababababababab; forwarded at east/e1 (egress)
`, "warning: no flows from cluster north: not responding\nwarning: lost 3 records of node east/e1 in a proxy\n"}
	if got != want {
		t.Errorf("got code %d, stderr %q, stdout\n%s\nwant\n%s", got.code, got.err, got.out, want.out)
	}
}

func TestObserveJSON(t *testing.T) {
	got := runCLI(t, nil, "observe", "-o", "json", "--not", "--from-port", "1003", "--socket", observedAgent(t, nil))
	var items []flowjoin.Item
	for line := range strings.Lines(got.out) {
		var item flowjoin.Item
		if err := json.Unmarshal([]byte(line), &item); err != nil || strings.ContainsFunc(strings.TrimSpace(line), render.Unprintable) {
			t.Fatalf("%q: %v", line, err)
		}
		items = append(items, item)
	}
	if len(items) != 5 || got.err != "" || items[0].Nodes[0].Node != "north/" || items[1].Lost.Count != 3 ||
		items[3].Connection.State != flow.StateDropped || items[4].Record.Request.Path != "/"+clitest.HostileName {
		t.Errorf("got %+v", got)
	}
}

func TestObserveFilters(t *testing.T) {
	socket := observedAgent(t, nil)
	port := regexp.MustCompile(`:100(\d)\)`)
	for args, want := range map[string]string{
		"-n shop": "1134", "-n web": "112234", "--from-namespace shop": "", "-n web --port 5432": "22", "-n shop,data --to-pod db": "22",
		"--pod cart": "", "--pod shop/ca": "1134", "--from-pod /cli --to-pod /d": "22", "--to-namespace data --pod web/client": "22",
		"--to-service shop/cart": "134", "-n data --service db": "2", "--cluster west --to-ip fd00::/64": "22", "--from-cluster west": "",
		"--verdict DROPPED": "2", "--type drop": "2", "--type drop --verdict forwarded": "", "-t l7": "4", "--policy data/deny": "2", "--drop-reason other": "", "--drop-reason denied_by_policy": "2", "--protocol http": "4",
		"-l app=db,tier=a": "22", "-l app=db -l app=cart": "112234", "--to-workload db": "22", "--node-name west/": "12", "--traffic-direction ingress": "12",
		"--http-status 5+ --http-method get --http-path ^/x": "4", "--http-status 404": "", "--trace-id " + strings.Repeat("AB", 16): "4",
		"--failure any": "24", "--failure denied,refused": "2", "--not --failure 5xx -n shop": "113", "--route HTTPRoute/a/b": "",
		"-n shop,data --not --pod db": "1134", "--to-namespace data --not --to-service db": "2",
		"--not --port 5432 --not --type request --from-port 1001,1002,1004": "11", "--since 57s": "234", "--until 2025-06-01T11:59:01Z": "11",
	} {
		argv := []string{"observe", "--raw", "--socket", socket}
		for arg := range strings.FieldsSeq(args) {
			argv = append(argv, strings.ReplaceAll(arg, "_", " "))
		}
		got := runCLI(t, nil, argv...)
		ports := ""
		for _, m := range port.FindAllStringSubmatch(got.out, -1) {
			ports += m[1]
		}
		if got.code != cli.ExitOK || ports != want {
			t.Errorf("%s: got %q, want %q: %s", args, ports, want, got.err)
		}
	}
}

func TestObserveRejectsBadFilters(t *testing.T) {
	for args, want := range map[string]string{
		"--color red": "--to-service", "--verdict maybe": "forwarded, dropped, audited or redirected", "--type x": "connection, dns", "--protocol quic": "want tcp, udp",
		"--state lost": "never-arrived", "--port 70000": "0 to 65535", "--ip 10.1": "IP address or a CIDR", "--http-path (": "missing closing", "--http-status 9": "such as 404",
		"--trace-id 12": "32 hexadecimal", "-l a=(": "selector", "--since yesterday": "such as 5m", "--since 1m --until 2m": "before since", "--scope all": "node, cluster or mesh",
		"--not": "filter after it", "--port 1 --to-port 2": "cannot be combined", "--to-namespace a --to-pod b/c": "contradict", "--pod=": "empty", "-o yaml": "text or json",
		"--failure slow": "any, refused", "--route cart": "KIND/NAMESPACE/NAME",
		"--last 0": "at least 1", "--not --state sent --port 1": "list the states", "--context a --context b": "single --context",
	} {
		if got := runCLI(t, nil, append([]string{"observe"}, strings.Fields(args)...)...); got.code != cli.ExitUsage || got.out != "" || !strings.Contains(got.err, want) {
			t.Errorf("%s: got %+v, want an error with %q", args, got, want)
		}
	}
}

func TestObserveReportsHistoryLimit(t *testing.T) {
	store := flow.NewStore(flow.StoreConfig{Node: "east/e1", Capacity: 8})
	for i := range 20 {
		r := &flow.Record{Time: time.Now(), Kind: flow.KindRequest, Verdict: flow.Forwarded, Request: &flow.Request{Status: 200}}
		if i == 0 {
			r.Request.Status = 503
		}
		store.Add(r)
	}
	mux := http.NewServeMux()
	api.HandleObserver(mux, announcingStore{store})
	socket := clitest.ServeAgent(t, mux)
	for args, want := range map[string]string{
		"--all":                    "node east/e1 reach back only",
		"--all -o json":            `{"reach":{"since":`,
		"--failure any --since 5m": "to the start of its agent",
		"--failure any --all":      "",
		"--last 3":                 "",
	} {
		got := runCLI(t, nil, append([]string{"observe", "--socket", socket}, strings.Fields(args)...)...)
		if all := got.out + got.err; !strings.Contains(all, want) || (want == "" && got.err != "") ||
			(strings.Contains(args, "--failure") && !strings.Contains(got.out, ": 503 in")) {
			t.Errorf("%s: got %+v, want %q", args, got, want)
		}
	}
}

// announcingStore sends its state before its records, as an agent does.
type announcingStore struct{ *flow.Store }

func (s announcingStore) Observe(ctx context.Context, q flow.Query, yield func(flow.Item) error) error {
	return errors.Join(yield(flow.Item{Nodes: []flow.NodeState{s.State()}}), s.Store.Observe(ctx, q, yield))
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

func TestObserveEndsCleanly(t *testing.T) {
	socket := observedAgent(t, nil)
	for _, closedPipe := range []bool{false, true} {
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		var errs bytes.Buffer
		out := writerFunc(func(b []byte) (int, error) {
			if closedPipe {
				return 0, syscall.EPIPE
			}
			interrupt()
			return len(b), nil
		})
		if code := run(ctx, clitest.NewEnv(out, &errs, nil), []string{"observe", "-f", "--raw", "--socket", socket}); code != cli.ExitOK || strings.Contains(errs.String(), "error") {
			t.Errorf("closed pipe %v: exit code %d, stderr %q", closedPipe, code, &errs)
		}
	}
}

func TestObserveWithoutFlows(t *testing.T) {
	off := http.NewServeMux()
	api.HandleObserver(off, flow.Off("east/e1"))
	for want, socket := range map[string]string{
		"flows are turned off": clitest.ServeAgent(t, off),
		"stopped or restarted": clitest.NewFakeAgent(t, map[string]string{"POST /v1/observe": `{"nodes":[{"node":"east/e1"}]}`}).Socket,
	} {
		if got := runCLI(t, nil, "observe", "--socket", socket); got.code != cli.ExitFailed || !strings.Contains(got.err, want) {
			t.Errorf("got %+v, want %q", got, want)
		}
	}
}

func TestTroubleshootListsFailedConnections(t *testing.T) {
	t.Parallel()
	socket := observedAgent(t, map[string]string{
		"POST /v1/troubleshoot":         `{"peer":"west","ok":true}`,
		"GET /v1/services":              `[{"service":{"namespace":"data","name":"db"}}]`,
		"POST /v1/services/data/db/try": `[]`,
	})
	const denied = "  1 × east/web/client → west/data/db 5432/TCP: dropped at west/w1 (ingress): denied by policy NetworkPolicy data/deny; last 57s ago\n"
	const want = `cause: NetworkPolicy data/deny denies connections to west/data/db port 5432 from east/web/client, at ingress on west/w1 [ingress-denied]
  1 failure, last 57s ago
  next: if that is not intended, see the rules with clustermesh policy explain east/web/client-0 west/data/db-0:5432
cause: packets that east/e1 sends to west/w1 do not arrive [packets-lost]
  1 failure, last 56s ago
  next: check the routes and firewall rules between the nodes; clustermesh status on them may name the port
cause: west/shop/cart-0 responded to GET /x\x1b[2J\u202e\u009b with HTTP 503 [backend-error]
  1 failure, last 55s ago
  next: check the application's logs; the network delivered the requests
recent connections and requests: 3 of 4 failed in the last 5m
  1 × east/web/client → west/shop/cart 80/TCP: HTTP 503, seen at east/e1; last 55s ago
  1 × east/web/client → west/shop/cart 80/TCP: sent by east/e1, never arrived at west/w1; last 56s ago
` + denied + `  no flows from cluster north: not responding
  3 records were lost
west: ok, but some of the traffic with it fails
`
	if got := runCLI(t, nil, "troubleshoot", "--socket", socket); got != (result{cli.ExitOK, want, ""}) {
		t.Errorf("got %+v, want\n%s", got, want)
	}
	if got := runCLI(t, nil, "troubleshoot", "service/data/db", "--socket", socket); !strings.Contains(got.out, "1 of 1 failed in the last 5m\n"+denied) {
		t.Errorf("got %+v", got)
	}
}
