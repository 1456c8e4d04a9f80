package hubble

import (
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	flowpb "github.com/cilium/cilium/api/v1/flow"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"causeway/observe/flow"
)

func eventsOf(records ...*flow.Record) (all []Event) {
	for _, r := range records {
		all = slices.AppendSeq(all, Events(r))
	}
	return all
}

func TestEvents(t *testing.T) {
	want := []string{
		"client-1 Trace/from-endpoint FORWARDED: TCP Flags: SYN",
		"shop-0 Trace/to-endpoint FORWARDED: TCP Flags: SYN, ACK",
		"client-1 Trace/from-endpoint FORWARDED: TCP Flags: ACK, FIN; closed, client sent 70 B, server 900 B",
		"shop-0 Trace/from-endpoint FORWARDED: TCP Flags: ACK, RST; reset, client sent 0 B, server 0 B",
		"client-1 PolicyVerdict/ FORWARDED: TCP Flags: SYN",
		"client-1 PolicyVerdict/ DROPPED: TCP Flags: SYN",
		"client-1 Drop/ DROPPED: TCP Flags: SYN",
		"client-1 PolicyVerdict/ AUDIT: TCP Flags: SYN",
		"client-1 L7/HTTP FORWARDED: HTTP/1.1 GET http://shop/a%20b",
		"shop-0 L7/HTTP FORWARDED: HTTP/1.1 200 3ms (GET http://shop/a%20b)",
		"client-1 L7/HTTP DROPPED: HTTP/2 PUT https://shop/admin",
		"shop-0 L7/HTTP FORWARDED: HTTP/2 403 0ms (PUT https://shop/admin)",
		"client-1 L7/HTTP FORWARDED: HTTP/1.1 GET http://other/slow; no response",
		"client-1 L7/DNS FORWARDED: DNS Query example.com. A",
		` L7/DNS FORWARDED: DNS Answer "192.0.2.1" TTL: 30 (Proxy example.com. A)`,
		"client-1 Drop/ DROPPED: UDP; TTL expired",
		"client-1 Trace/from-endpoint FORWARDED: ICMPv4 EchoRequest",
		"shop-0 Trace/to-endpoint FORWARDED: ICMPv4 EchoReply",
		"client-1 Trace/to-proxy REDIRECTED: TCP Flags: SYN",
	}
	var got []string
	for _, e := range eventsOf(traffic()...) {
		kind, subtype := e.Type()
		got = append(got, fmt.Sprintf("%s %s/%s %s: %s", e.Source().Pod, kind, subtype, e.Verdict(), e.summary()))
	}
	if !slices.Equal(got, want) {
		t.Errorf("got:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

func TestResponseMessage(t *testing.T) {
	records := traffic()
	newStore(100, records...)
	got := eventsOf(records[7])[1].Flow()
	want := &flowpb.Flow{}
	must(0, protojson.Unmarshal([]byte(`{
		"time": "2026-01-02T03:04:07Z", "uuid": "`+got.Uuid+`", "emitter": {"name": "Causeway"}, "node_name": "east/node1",
		"verdict": "FORWARDED", "Type": "L7", "event_type": {"type": 129}, "traffic_direction": "EGRESS", "is_reply": true, "reply": true,
		"IP": {"source": "198.18.0.7", "destination": "10.1.1.5", "ipVersion": "IPv4"},
		"l4": {"TCP": {"source_port": 8080, "destination_port": 40000}},
		"source": {"identity": 131328, "cluster_name": "west", "namespace": "store", "pod_name": "shop-0", "workloads": [{"name": "shop", "kind": "StatefulSet"}],
			"labels": ["k8s:app=shop", "k8s:io.cilium.k8s.policy.cluster=west", "k8s:io.kubernetes.pod.namespace=store", "k8s:tier=back"]},
		"destination": {"identity": 65792, "cluster_name": "east", "namespace": "web", "pod_name": "client-1", "workloads": [{"name": "client", "kind": "Deployment"}],
			"labels": ["k8s:app=client", "k8s:io.cilium.k8s.policy.cluster=east", "k8s:io.kubernetes.pod.namespace=web"]},
		"source_service": {"namespace": "store", "name": "shop"},
		"l7": {"type": "RESPONSE", "latency_ns": 3000000, "http": {"code": 200, "method": "GET", "url": "http://shop/a%20b", "protocol": "HTTP/1.1"}},
		"trace_context": {"parent": {"trace_id": "`+traceID+`"}}, "Summary": "HTTP/1.1 200 3ms (GET http://shop/a%20b)"}`), want))
	if !proto.Equal(got, want) {
		t.Errorf("got  %v\nwant %v", got, want)
	}
}

func TestPolicyFields(t *testing.T) {
	want := map[string]string{"allow": "egress_allowed_by", "deny": "ingress_denied_by", "drop": "ingress_denied_by", "audit": "ingress_denied_by", "put": "egress_denied_by"}
	field := regexp.MustCompile(`"(\w+_by)":\[{"name":"guard","namespace":"store",.*"kind":"NetworkPolicy"`)
	for i, e := range eventsOf(traffic()...) {
		name := strings.Fields(names)[i]
		got := ""
		if m := field.FindSubmatch(must(json.Marshal(e.Response()))); m != nil {
			got = string(m[1])
		}
		if got != want[name] {
			t.Errorf("%s has the policy in %q, want %q", name, got, want[name])
		}
	}
}

func TestUUIDsAreStableAndDistinct(t *testing.T) {
	before := traffic()
	after := traffic()
	for _, r := range after { // the same sequence numbers, after a restart
		r.Time = r.Time.Add(1)
	}
	newStore(100, before...)
	newStore(100, after...)
	syntax := regexp.MustCompile(`^[0-9a-f]{8}-[0-9a-f]{4}-8[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$`)
	seen := map[string]bool{}
	for _, e := range eventsOf(slices.Concat(before, after)...) {
		id := e.Flow().Uuid
		decoded := &flow.Record{} // as another node gets it
		must(0, json.Unmarshal(must(json.Marshal(e.Record)), decoded))
		e.Record = decoded
		if seen[id] || !syntax.MatchString(id) || e.Flow().Uuid != id {
			t.Errorf("UUID %s: seen before %v, after decoding %s", id, seen[id], e.Flow().Uuid)
		}
		seen[id] = true
	}
}

func TestHostileTextStaysText(t *testing.T) {
	const bad = "a\x1b[2J\n\t\xff\u202e\u009b"
	end := flow.End{Who: &flow.Who{Cluster: bad, Namespace: bad, Pod: bad, Workload: bad, WorkloadKind: bad, Labels: map[string]string{bad: bad}, Names: []string{bad}}}
	records := []*flow.Record{
		{}, // a peer may send anything
		{Request: &flow.Request{Method: bad, Host: bad, Path: bad, Local: bad, TraceID: bad, Status: -1, Latency: -1}},
		{DNS: &flow.DNS{Query: bad, Type: bad, RCode: bad, CNAMEs: []string{bad}}},
		{Node: bad, Kind: flow.KindDrop, Reason: bad, Protocol: bad, Source: end, Policies: []flow.Policy{{Cluster: bad, Kind: bad, Namespace: bad, Name: bad}}},
	}
	for _, e := range eventsOf(records...) {
		if _, err := proto.Marshal(e.Response()); err != nil {
			t.Error(err)
		}
		if text := string(must(json.Marshal(e.Response()))); (strings.ContainsAny(text, "\\\u202e\u009b") && e.Record.DNS == nil) || strings.Contains(text, "u001b") {
			t.Errorf("control characters in %s", text)
		}
	}
}

func TestInspectingEventsDoesNotAllocate(t *testing.T) {
	records := traffic()
	if n := testing.AllocsPerRun(10, func() {
		for _, r := range records {
			for e := range Events(r) {
				_, _ = e.Type()
				_ = e.Protocol()
				_ = e.DropReason()
				_ = e.TCPFlags()
				_ = e.Source()
			}
		}
	}); n > 0 {
		t.Errorf("%v allocations", n)
	}
}

func TestEveryDropReasonIsTranslated(t *testing.T) {
	found := 0
	ast.Inspect(must(parser.ParseFile(token.NewFileSet(), "../../datapath/drops.go", nil, 0)), func(n ast.Node) bool {
		if spec, ok := n.(*ast.ValueSpec); ok && strings.HasPrefix(spec.Names[0].Name, "Drop") {
			found++
			if reason := must(strconv.Unquote(spec.Values[0].(*ast.BasicLit).Value)); DropReason(reason) == flowpb.DropReason_DROP_REASON_UNKNOWN {
				t.Errorf("add %q to dropReasons", reason)
			}
		}
		return true
	})
	if found != len(dropReasons) {
		t.Errorf("the datapath has %d reasons, and dropReasons %d", found, len(dropReasons))
	}
}
