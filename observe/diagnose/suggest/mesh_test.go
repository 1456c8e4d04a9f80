package suggest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"causeway/identity"
	"causeway/internal/validate"
	"causeway/lb"
	"causeway/observe/flow"
	"causeway/observe/flow/flowfile"
	"causeway/observe/hubble"
	"causeway/policy"
	"causeway/policy/manifest"
)

// This file simulates the records that agents make, and evaluates suggestions with
// the product's own parser and evaluator.

var (
	began      = time.Date(2026, 3, 1, 10, 0, 0, 0, time.UTC)
	bothKinds  = []string{policy.KindCilium, policy.KindNetworkPolicy}
	apiAddress = netip.MustParseAddr("192.0.2.200")
)

// pod returns a pod of the Deployment CLUSTER/NAMESPACE/NAME on node1. Without
// labels, it has app=NAME.
func pod(path string, labels ...string) flow.End {
	parts := strings.Split(path, "/")
	who := &flow.Who{
		Cluster: parts[0], Namespace: parts[1], Node: "node1", Pod: parts[2] + "-0", Workload: parts[2],
		WorkloadKind: "Deployment", Labels: map[string]string{identity.NamespaceLabel: parts[1]},
	}
	if labels == nil {
		labels = []string{"app=" + parts[2]}
	}
	for _, label := range labels {
		key, value, _ := strings.Cut(label, "=")
		who.Labels[key] = value
	}
	n := crc32.ChecksumIEEE(fmt.Append(nil, path, labels))
	return flow.End{IP: netip.AddrFrom4([4]byte{10, byte(n), byte(n >> 8), byte(n >> 16)}), Identity: 70000, Who: who}
}

func world(ip string, names ...string) flow.End {
	return flow.End{IP: netip.MustParseAddr(ip), Identity: identity.World, Who: &flow.Who{Workload: "world", Names: names}}
}

// onNode returns an end that has an address of a node in east.
func onNode(n identity.Number, node, ip string) flow.End {
	who := &flow.Who{Cluster: "east", Node: node, Workload: n.String()}
	return flow.End{IP: netip.MustParseAddr(ip), Identity: n, Who: who}
}

func service(namespace, name string) flow.End {
	who := &flow.Who{Cluster: "east", Namespace: namespace, Workload: name, WorkloadKind: flow.ServiceKind}
	return flow.End{IP: netip.MustParseAddr("172.16.0.1"), Who: who}
}

type fate int

const (
	works fate = iota
	oneWay
	isRefused
	timesOut
	deniedAtSource
	deniedAtDestination
)

// call is one connection.
type call struct {
	from, to flow.End
	port     string // such as 80/TCP or 8/ICMPv4
	outcome  fate
	via      string // NAMESPACE/NAME of a Service
}

func (c call) String() string {
	return fmt.Sprintf("%s/%s/%s %v -> %s/%s/%s %v %s", c.from.Cluster, c.from.Namespace, c.from.Workload, c.from.IP,
		c.to.Cluster, c.to.Namespace, c.to.Workload, c.to.IP, c.port)
}

func (c call) parsePort() (number uint16, protocol string) {
	_, _ = fmt.Sscanf(c.port, "%d/%s", &number, &protocol)
	return number, protocol
}

// record returns the fields that all of one end's records share.
func (c call) record(at flow.Direction) *flow.Record {
	r := &flow.Record{
		Time: began, Kind: flow.KindConnection, Verdict: flow.Forwarded, Direction: at, Source: c.from, Destination: c.to,
	}
	r.Source.Port = 40000
	r.Destination.Port, r.Protocol = c.parsePort()
	if strings.HasPrefix(r.Protocol, "ICMP") {
		r.ICMP = &flow.ICMP{Type: uint8(r.Destination.Port)}
		r.Source.Port = 0
		r.Destination.Port = 0
	}
	recorder := map[flow.Direction]flow.End{flow.Egress: c.from, flow.Ingress: c.to}[at]
	r.Node = recorder.Cluster + "/" + recorder.Node
	if namespace, name, ok := strings.Cut(c.via, "/"); ok && at == flow.Egress {
		r.Service = &flow.Service{Name: lb.Name{Namespace: namespace, Name: name}}
	}
	return r
}

// records returns those of the ends that are pods.
func (c call) records() (all []*flow.Record) {
	for at, end := range map[flow.Direction]flow.End{flow.Egress: c.from, flow.Ingress: c.to} {
		add := func(kind flow.Kind, event flow.Event, verdict flow.Verdict, flags, replyFlags uint8) {
			r := c.record(at)
			r.Kind = kind
			r.Event = event
			r.Verdict = verdict
			r.Total.Packets = 1
			if replyFlags != 0 {
				r.Total.ReplyPackets, r.Time = 1, began.Add(time.Minute)
			}
			if r.Protocol == "TCP" {
				r.Flags = flags
				r.ReplyFlags = replyFlags
			}
			all = append(all, r)
		}
		switch {
		case !isPod(end.Who), at == flow.Ingress && (c.outcome == deniedAtSource || c.outcome == timesOut):
			continue
		case c.outcome == deniedAtSource, c.outcome == deniedAtDestination && at == flow.Ingress:
			add(flow.KindPolicy, "", flow.Dropped, syn, 0)
			continue
		}
		add(flow.KindPolicy, "", flow.Forwarded, syn, 0)
		add(flow.KindConnection, flow.Opened, flow.Forwarded, syn, 0)
		switch c.outcome {
		case works:
			add(flow.KindConnection, flow.Established, flow.Forwarded, syn, syn|ack)
			add(flow.KindConnection, flow.Closed, flow.Forwarded, syn|ack|hubble.FIN, syn|ack|hubble.FIN)
		case isRefused:
			add(flow.KindConnection, flow.Reset, flow.Forwarded, syn, rst|ack)
		default:
			add(flow.KindConnection, flow.Closed, flow.Forwarded, syn, 0)
		}
	}
	return all
}

func recordsOf(calls ...call) (all []*flow.Record) {
	for _, c := range calls {
		all = append(all, c.records()...)
	}
	return all
}

// viaHubble passes records through the default export format.
func viaHubble(t *testing.T, records []*flow.Record) (decoded []*flow.Record) {
	t.Helper()
	var file bytes.Buffer
	for _, r := range records {
		for e := range hubble.Events(r) {
			if err := json.NewEncoder(&file).Encode(e.Response()); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := flowfile.Read("export", &file, func(i flow.Item) { decoded = append(decoded, i.Record) }); err != nil {
		t.Fatal(err)
	}
	return decoded
}

// suggested is a suggestion for the namespace shop in east, as an agent reads it.
type suggested struct {
	*testing.T
	Suggestion
	policies []*policy.Policy
}

func suggestFor(t *testing.T, o Options, records ...*flow.Record) suggested {
	t.Helper()
	o.Namespace = "shop"
	o.Cluster = "east"
	if o.Kind == "" {
		o.Kind = policy.KindCilium
	}
	c := New(o)
	for _, r := range records {
		c.Add(flow.Item{Record: r})
	}
	suggestion, err := c.Suggest()
	if err != nil {
		t.Fatal(err)
	}
	s := suggested{T: t, Suggestion: suggestion}
	for document := range bytes.SplitSeq(s.YAML, []byte("\n---\n")) {
		text, err := yaml.YAMLToJSONStrict(document)
		if err != nil {
			t.Fatalf("%v in\n%s", err, document)
		}
		d, err := manifest.Read("east", text)
		if err != nil {
			t.Fatalf("%v in\n%s", err, document)
		}
		p, err := manifest.Parse(&d)
		repeated := slices.ContainsFunc(s.policies, func(other *policy.Policy) bool { return other.Ref == p.Ref })
		if err != nil || len(p.Warnings) > 0 || repeated || validate.Name("name", p.Ref.Name) != nil {
			t.Fatalf("error %v, warnings %q, name repeated: %v, in\n%s", err, p.Warnings, repeated, document)
		}
		s.policies = append(s.policies, p.Resolve("east", findServices))
	}
	return s
}

// findServices knows the API server, and that shop/db selects app=db.
func findServices(r *policy.Reference) []policy.Document {
	return slices.DeleteFunc([]policy.Document{
		{Namespace: "default", Name: "kubernetes",
			Addresses: []netip.Prefix{netip.PrefixFrom(apiAddress, 32)}},
		{Namespace: "shop", Name: "db", Selector: map[string]string{"app": "db"}},
	}, func(d policy.Document) bool { return !r.Selects(&d) })
}

func policyEnd(e flow.End) policy.End {
	end := policy.End{Kind: policy.Kind(e.Workload), Address: e.IP, Names: e.Names}
	switch {
	case isPod(e.Who):
		end.Kind = policy.Pod
		end.Cluster = e.Cluster
		end.Labels = e.Labels
	case e.Identity == identity.World && e.Cluster != "":
		end.Within = policy.Anywhere(e.IP)
	}
	return end
}

func (s suggested) decide(d policy.Direction, c call) policy.Verdict {
	number, protocol := c.parsePort()
	connection := &policy.Connection{
		From: policyEnd(c.from), To: policyEnd(c.to), Port: number,
		Protocol: policy.Protocols[strings.TrimSuffix(strings.ToUpper(protocol), "V4")],
	}
	if (d == policy.Egress && c.from.Cluster != "east") || (d == policy.Ingress && c.to.Cluster != "east") {
		return policy.Verdict{Allowed: true}
	}
	return policy.Decide(s.policies, d, connection)
}

func (s suggested) allows(c call) bool {
	return s.decide(policy.Egress, c).Allowed && s.decide(policy.Ingress, c).Allowed
}

func (s suggested) want(allowed bool, calls ...call) {
	s.Helper()
	for _, c := range calls {
		if s.allows(c) != allowed {
			s.Fatalf("%s: allowed is not %v under\n%s", c, allowed, s.YAML)
		}
	}
}

// wantWarning requires one warning with all the parts, which is also in the YAML.
func (s suggested) wantWarning(parts ...string) {
	s.Helper()
	if !slices.ContainsFunc(s.Warnings, func(text string) bool {
		return !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(text, part) }) &&
			bytes.Contains(s.YAML, []byte("# warning: "+text+"\n"))
	}) {
		s.Errorf("no warning has %q:\n%s", parts, s.YAML)
	}
}

func (s suggested) wantNoText(texts ...string) {
	s.Helper()
	for _, text := range texts {
		if bytes.Contains(s.YAML, []byte(text)) {
			s.Errorf("found %q in\n%s", text, s.YAML)
		}
	}
}

// inBothFormats runs a test on the records, and on their export in Hubble's format.
func inBothFormats(t *testing.T, o Options, records []*flow.Record, test func(s suggested)) {
	t.Run("records", func(t *testing.T) { test(suggestFor(t, o, records...)) })
	t.Run("hubble", func(t *testing.T) { test(suggestFor(t, o, viaHubble(t, records)...)) })
}
