package hubble

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	flowpb "github.com/cilium/cilium/api/v1/flow"
	observerpb "github.com/cilium/cilium/api/v1/observer"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"causeway/observe/flow"
)

const (
	toShop   = "syn fin allow deny drop audit get put hang ping proxy"
	fromShop = "synack rst 200 403 pong"
)

// filterCases are FlowFilters in JSON, and the flows of traffic that they match.
var filterCases = [][2]string{
	{``, names},
	{`"source_pod": ["store/"]`, fromShop},
	{`"source_pod": ["/sh"]`, fromShop},
	{`"source_pod": ["shop"]`, ""}, // in the default namespace
	{`"destination_pod": ["store/shop", "nowhere/"]`, toShop},
	{`"source_cluster_name": ["west"]`, fromShop},
	{`"destination_cluster_name": ["west"]`, toShop},
	{`"source_label": ["k8s:app=shop,tier in (back, front)"]`, fromShop},
	{`"source_label": ["io.kubernetes.pod.namespace=store"]`, fromShop},
	{`"destination_label": ["reserved:world"]`, "query ttl"},
	{`"destination_label": ["!app"]`, "query ttl"},
	{`"source_identity": [2]`, "answer"},
	{`"destination_identity": [131328]`, toShop},
	{`"source_workload": [{"name": "shop"}]`, fromShop},
	{`"destination_workload": [{"kind": "StatefulSet"}]`, toShop},
	{`"destination_workload": [{"kind": "statefulset"}, {"name": "world"}]`, ""},
	{`"destination_workload": [{}], "protocol": ["udp"]`, "answer"},
	{`"source_service": ["store/shop"]`, "synack 200"},
	{`"destination_service": ["store/sh"]`, "syn get"},
	{`"source_service": ["store/"], "destination_service": ["store/"]`, ""},
	{`"source_ip": ["198.18.0.0/15"]`, fromShop},
	{`"source_ip": ["10.1.1.9"]`, ""}, // the real IP is not in the flow
	{`"destination_ip": ["2001:db8::1"]`, "query ttl"},
	{`"source_port": ["53"]`, "answer"},
	{`"destination_port": ["53", "0"]`, "query ttl"},
	{`"source_fqdn": ["*.example.com"]`, "answer"},
	{`"destination_fqdn": ["NS.example.com."]`, "query ttl"},
	{`"node_name": ["east/"]`, names},
	{`"node_name": ["west/*", "node2"]`, ""},
	{`"verdict": ["DROPPED"]`, "deny drop put ttl"},
	{`"verdict": ["AUDIT", "REDIRECTED"]`, "audit proxy"},
	{`"verdict": ["FORWARDED"], "protocol": ["http"]`, "get 200 403 hang"},
	{`"verdict": ["TRANSLATED"]`, ""},
	{`"drop_reason_desc": ["POLICY_DENIED"]`, "deny drop put"},
	{`"drop_reason_desc": ["TTL_EXCEEDED"]`, "ttl"},
	{`"drop_reason_desc": ["POLICY_DENIED"], "verdict": ["FORWARDED"]`, ""},
	{`"traffic_direction": ["INGRESS"]`, "rst deny drop audit"},
	{`"traffic_direction": ["TRAFFIC_DIRECTION_UNKNOWN"]`, ""},
	{`"event_type": [{"type": 1}]`, "drop ttl"},
	{`"event_type": [{"type": 1, "match_sub_type": true, "sub_type": 133}, {"type": 5}]`, "allow deny drop audit"},
	{`"event_type": [{"type": 4, "match_sub_type": true}]`, "synack pong"},
	{`"event_type": [{"type": 129}]`, "get 200 put 403 hang query answer"},
	{`"protocol": ["icmp", "DNS"]`, "query answer ping pong"},
	{`"protocol": ["igmp"]`, ""},
	{`"ip_version": ["IPv6"]`, "query answer ttl"},
	{`"reply": [true]`, "synack rst 200 403 answer pong"},
	{`"encrypted": [true]`, "syn synack"},
	{`"tcp_flags": [{"SYN": true, "ACK": true}, {"RST": true}]`, "synack rst"},
	{`"tcp_flags": [{"NS": true}]`, ""},
	{`"http_status_code": ["200"]`, "200"},
	{`"http_status_code": ["4+"]`, "403"},
	{`"http_status_code": ["200"], "destination_service": ["store/"]`, ""},
	{`"http_method": ["put"]`, "put 403"},
	{`"http_path": ["^/a b$"]`, "get 200"},
	{`"http_url": ["//other/"]`, "hang"},
	{`"dns_query": ["^example\\.com\\.$"]`, "query answer"},
	{`"trace_id": ["` + traceID + `"]`, "get 200"},
	{`"uuid": ["` + uuidOf("403") + `"]`, "403"},
	{`"experimental": {}`, names},
}

// uuids are those of the flows in names.
var uuids = func() (all []string) {
	records := traffic()
	newStore(100, records...)
	for _, e := range eventsOf(records...) {
		all = append(all, e.uuid())
	}
	return all
}()

func uuidOf(name string) string { return uuids[slices.Index(strings.Fields(names), name)] }

func namesOf(flows []*flowpb.Flow) (got []string) {
	for _, f := range flows {
		got = append(got, strings.Fields(names)[slices.Index(uuids, f.Uuid)])
	}
	return got
}

func TestFilters(t *testing.T) {
	c := connect(t, newStore(100, traffic()...))
	expect := func(request string, want []string) {
		t.Helper()
		flows, err := read(open(t, c, parse(request)), -1)
		if got := namesOf(flows); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: got %v, %v, want %v", request, got, err, want)
		}
	}
	for _, test := range filterCases {
		want := strings.Fields(test[1])
		expect(`"whitelist": [{`+test[0]+`}]`, want)
		expect(`"whitelist": [{`+test[0]+`}], "number": 3`, want[max(0, len(want)-3):])
		expect(`"whitelist": [{`+test[0]+`}], "number": 3, "first": true`, want[:min(3, len(want))])
		expect(`"blacklist": [{`+test[0]+`}]`, slices.DeleteFunc(strings.Fields(names), func(name string) bool { return slices.Contains(want, name) }))
	}
	expect(`"whitelist": [{"protocol": ["dns"]}, {"verdict": ["DROPPED"]}], "blacklist": [{"reply": [true]}, {"event_type": [{"type": 1}]}]`, []string{"deny", "put", "query"})
	// Too many to pass on to the nodes.
	expect(`"whitelist": [`+strings.Repeat(`{"source_port": ["1"]},`, 50)+`{"http_method": ["PUT"]}]`, []string{"put", "403"})
	expect(`"since": "2026-01-02T03:04:07Z", "until": "2026-01-02T03:04:08Z"`, []string{"get", "200", "put", "403"})
	expect(`"since": "2026-01-02T03:04:07Z", "until": "2026-01-02T03:04:08Z", "number": 3`, []string{"200", "put", "403"})
	expect(`"since": "2026-01-02T03:04:07Z", "number": 1, "first": true`, []string{"get"})
	expect(`"number": 18446744073709551615`, strings.Fields(names))
}

func TestEverySupportedFilterIsTested(t *testing.T) {
	for _, field := range supportedFilters {
		if !slices.ContainsFunc(filterCases, func(test [2]string) bool { return strings.HasPrefix(test[0], `"`+field+`"`) }) {
			t.Errorf("no case for %s", field)
		}
	}
}

func TestNodesApplyTheWhitelist(t *testing.T) {
	r := must(parseRequest(parse(`"whitelist": [{"destination_service": ["store/shop"], "protocol": ["http"]}]`)))
	matcher := must(r.query.Compile())
	if sent := slices.DeleteFunc(traffic(), func(r *flow.Record) bool { return !matcher.Match(r) }); len(sent) != 1 {
		t.Errorf("nodes would send %d records for one request", len(sent))
	}
}

func TestInvalidRequestsAreRejected(t *testing.T) {
	c := connect(t, newStore(100, traffic()...))
	rejected := func(m *observerpb.GetFlowsRequest, want string) {
		t.Helper()
		flows, err := read(open(t, c, m), -1)
		if len(flows) > 0 || status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), want) {
			t.Errorf("%.200v: got %d flows and %v, want an error about %s", m, len(flows), err, want)
		}
	}
	for filter, want := range map[string]string{
		`"experimental": {"cel_expression": ["true"]}`:                  "cel_expression",
		`"http_header": [{"key": "a"}]`:                                 "http_header",
		`"interface": [{"name": "eth0"}]`:                               "interface",
		`"node_labels": ["a=b"]`:                                        "node_labels",
		`"source_ip_xlated": ["10.0.0.1"]`:                              "source_ip_xlated",
		`"ip_trace_id": [1]`:                                            "ip_trace_id",
		`"verdict": [99]`:                                               "verdict",
		`"source_pod": [""]`:                                            "pod",
		`"source_service": ["a/b/c"]`:                                   "service",
		`"source_ip": ["10.0.0"]`:                                       "10.0.0",
		`"destination_port": ["65536"]`:                                 "65536",
		`"destination_label": ["a in"]`:                                 "label",
		`"protocol": ["kafka"]`:                                         "kafka",
		`"http_status_code": ["2xx"]`:                                   "2xx",
		`"http_url": ["("]`:                                             "missing closing )",
		fmt.Sprintf(`"http_path": [%q]`, strings.Repeat("a{1000}", 30)): "too complex",
	} {
		rejected(parse(`"whitelist": [{}, {`+filter+`}]`), want)
		rejected(parse(`"blacklist": [{`+filter+`}]`), want)
	}
	rejected(parse(`"first": true, "follow": true`), "first and follow")
	rejected(parse(`"since": "2026-01-02T00:00:00Z", "until": "2026-01-01T00:00:00Z"`), "until")
	rejected(parse(`"field_mask": "source.color"`), "source.color")
	rejected(parse(`"whitelist": [`+strings.Repeat(`{},`, 64)+`{}]`), "more than 64")
	rejected(&observerpb.GetFlowsRequest{Extensions: &anypb.Any{}}, "extensions")

	future := protowire.AppendVarint(protowire.AppendTag(nil, 777, protowire.VarintType), 1)
	for i := range 4 {
		m := parse(`"whitelist": [{"tcp_flags": [{}]}], "experimental": {}`)
		[]proto.Message{m, m.Experimental, m.Whitelist[0], m.Whitelist[0].TcpFlags[0]}[i].ProtoReflect().SetUnknown(future)
		rejected(m, "unknown field 777")
	}
}

func TestFieldMask(t *testing.T) {
	c := connect(t, newStore(100, traffic()...))
	r := must(open(t, c, parse(`"field_mask": "source.podName,verdict,l4", "whitelist": [{"destination_label": ["app=shop"]}]`)).Recv())
	want := &flowpb.Flow{Verdict: flowpb.Verdict_FORWARDED, Source: &flowpb.Endpoint{PodName: "client-1"}, L4: eventsOf(traffic()[0])[0].Flow().L4}
	if !proto.Equal(r.GetFlow(), want) || r.NodeName != "east/node1" || !r.Time.AsTime().Equal(epoch) {
		t.Errorf("got %v, want the flow %v", r, want)
	}

	old := parse(`"experimental": {}`)
	old.Experimental.ProtoReflect().SetUnknown(protowire.AppendBytes(protowire.AppendTag(nil, 1, protowire.BytesType), nil))
	if _, err := read(open(t, c, old), 1); err != nil {
		t.Errorf("an older client's mask: %v", err)
	}
}
