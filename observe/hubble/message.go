package hubble

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"unicode"

	flowpb "github.com/cilium/cilium/api/v1/flow"
	observerpb "github.com/cilium/cilium/api/v1/observer"
	"google.golang.org/protobuf/types/known/timestamppb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"causeway/identity"
	"causeway/observe/flow"
)

// matchL3L4 is the policy match type of every allowed connection: the datapath
// looks up the identity and port, and does not report which a rule left open.
const matchL3L4 = 2

const clusterLabel = "io.cilium.k8s.policy.cluster"

// Response returns the flow as GetFlows sends it. Its JSON encoding is a line
// for "hubble observe --input-file".
func (e Event) Response() *observerpb.GetFlowsResponse {
	f := e.Flow()
	return &observerpb.GetFlowsResponse{Time: f.Time, NodeName: f.NodeName, ResponseTypes: &observerpb.GetFlowsResponse_Flow{Flow: f}}
}

// Flow builds Hubble's message.
func (e Event) Flow() *flowpb.Flow {
	r := e.Record
	source := e.Source()
	destination := e.Destination()
	kind, subtype := e.eventType()
	f := &flowpb.Flow{
		Time: timestamppb.New(r.Time), Uuid: e.uuid(), NodeName: printable(r.Node),
		Emitter: &flowpb.Emitter{Name: "Causeway"},
		Type:    flowpb.FlowType_L3_L4, EventType: &flowpb.CiliumEventType{Type: kind, SubType: subtype},
		Verdict: e.Verdict(), DropReasonDesc: e.DropReason(), TrafficDirection: e.Direction(),
		IsReply: wrapperspb.Bool(e.Reply), IP: e.ip(), L4: e.l4(),
		Source: endpoint(source), SourceNames: allPrintable(source.Names),
		Destination: endpoint(destination), DestinationNames: allPrintable(destination.Names),
	}
	if s := r.Service; s != nil {
		f.DestinationService = &flowpb.Service{Namespace: printable(s.Namespace), Name: printable(cmp.Or(s.Import, s.Name.Name))}
		if e.Reply {
			f.SourceService = f.DestinationService
			f.DestinationService = nil
		}
	}
	switch kind {
	case typeL7:
		e.addL7(f)
	case typeTrace:
		e.addTrace(f, subtype)
	case typePolicy:
		if r.Verdict == flow.Forwarded || r.Verdict == flow.Redirected {
			f.PolicyMatchType = matchL3L4
		}
	}
	e.addPolicies(f)

	//lint:ignore SA1019 Hubble's CLI prints it on every line.
	f.Summary = printable(e.summary())
	//lint:ignore SA1019 Hubble still sends it.
	f.Reply = e.Reply
	//lint:ignore SA1019 Hubble still sends it.
	f.DropReason = uint32(f.DropReasonDesc)
	return f
}

// uuid is a version 8 UUID, the same in every query and export. It includes the
// time because sequence numbers restart with the agent.
func (e Event) uuid() string {
	r := e.Record
	h := sha256.Sum256(fmt.Appendf(nil, "%s %d %d %t", r.Node, r.Sequence, r.Time.UnixNano(), e.second))
	h[6], h[8] = h[6]&0x0f|0x80, h[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", h[:4], h[4:6], h[6:8], h[8:10], h[10:16])
}

func (e Event) ipVersion() flowpb.IPVersion {
	switch r := e.Record; {
	case r.Source.IP.Is4() || r.Destination.IP.Is4():
		return flowpb.IPVersion_IPv4
	case r.Source.IP.Is6() || r.Destination.IP.Is6():
		return flowpb.IPVersion_IPv6
	}
	return flowpb.IPVersion_IP_NOT_USED
}

// ip is never nil, because the CLI prints no pod names for a flow without it.
func (e Event) ip() *flowpb.IP {
	return &flowpb.IP{
		Source: ipText(e.Source().IP), Destination: ipText(e.Destination().IP),
		IpVersion: e.ipVersion(), Encrypted: e.Record.Encrypted,
	}
}

func ipText(ip netip.Addr) string {
	if !ip.IsValid() {
		return ""
	}
	return ip.WithZone("").String()
}

func (e Event) l4() *flowpb.Layer4 {
	from := uint32(e.Source().Port)
	to := uint32(e.Destination().Port)
	kind, code := e.ICMP()
	switch e.Record.Protocol {
	case "TCP":
		return &flowpb.Layer4{Protocol: &flowpb.Layer4_TCP{TCP: &flowpb.TCP{SourcePort: from, DestinationPort: to, Flags: flagsMessage(e.TCPFlags())}}}
	case "UDP":
		return &flowpb.Layer4{Protocol: &flowpb.Layer4_UDP{UDP: &flowpb.UDP{SourcePort: from, DestinationPort: to}}}
	case "SCTP":
		return &flowpb.Layer4{Protocol: &flowpb.Layer4_SCTP{SCTP: &flowpb.SCTP{SourcePort: from, DestinationPort: to}}}
	case "ICMPv4":
		return &flowpb.Layer4{Protocol: &flowpb.Layer4_ICMPv4{ICMPv4: &flowpb.ICMPv4{Type: kind, Code: code}}}
	case "ICMPv6":
		return &flowpb.Layer4{Protocol: &flowpb.Layer4_ICMPv6{ICMPv6: &flowpb.ICMPv6{Type: kind, Code: code}}}
	}
	return nil
}

func flagsMessage(flags uint8) *flowpb.TCPFlags {
	if flags == 0 {
		return nil
	}
	has := func(flag uint8) bool { return flags&flag != 0 }
	return &flowpb.TCPFlags{FIN: has(FIN), SYN: has(SYN), RST: has(RST), PSH: has(PSH), ACK: has(ACK), URG: has(urg), ECE: has(ece), CWR: has(cwr)}
}

func endpoint(end flow.End) *flowpb.Endpoint {
	p := &flowpb.Endpoint{
		Identity: uint32(end.Identity), ClusterName: printable(end.Cluster),
		Namespace: printable(end.Namespace), PodName: printable(end.Pod), Labels: labels(end),
	}
	if hasWorkload(end) {
		p.Workloads = []*flowpb.Workload{{Name: printable(end.Workload), Kind: printable(end.WorkloadKind)}}
	}
	return p
}

// hasWorkload is false for reserved identities, which Hubble names by a label.
func hasWorkload(end flow.End) bool { return end.Namespace != "" && end.Workload != "" }

func labels(end flow.End) (all []string) {
	add := func(key, value string) {
		all = append(all, printable(strings.TrimSuffix("k8s:"+key+"="+value, "=")))
	}
	for key, value := range end.Labels {
		if key != clusterLabel && key != identity.NamespaceLabel {
			add(key, value)
		}
	}
	if end.Cluster != "" {
		add(clusterLabel, end.Cluster)
	}
	if end.Namespace != "" {
		add(identity.NamespaceLabel, end.Namespace)
	} else if end.Identity.Reserved() && end.Workload != "" {
		all = append(all, printable("reserved:"+end.Workload))
	}
	slices.Sort(all)
	return all
}

func (e Event) addTrace(f *flowpb.Flow, point int32) {
	f.TraceObservationPoint = flowpb.TraceObservationPoint(point)
	if point == toEndpoint { // 0 means unknown in this enum
		f.TraceObservationPoint = flowpb.TraceObservationPoint_TO_ENDPOINT
	}
	switch {
	case e.Reply:
		f.TraceReason = flowpb.TraceReason_REPLY
	case e.Record.Event == flow.Opened:
		f.TraceReason = flowpb.TraceReason_NEW
	default:
		f.TraceReason = flowpb.TraceReason_ESTABLISHED
	}
}

func (e Event) addPolicies(f *flowpb.Flow) {
	r := e.Record
	if e.Reply {
		return
	}
	allowed := &f.EgressAllowedBy
	denied := &f.EgressDeniedBy
	if r.Direction == flow.Ingress {
		allowed = &f.IngressAllowedBy
		denied = &f.IngressDeniedBy
	}
	list := allowed
	if r.Verdict == flow.Dropped || r.Verdict == flow.Audited {
		list = denied
	}
	for _, p := range r.Policies {
		policy := &flowpb.Policy{Kind: printable(p.Kind), Namespace: printable(p.Namespace), Name: printable(p.Name)}
		if p.Cluster != "" {
			policy.Labels = []string{"k8s:" + clusterLabel + "=" + printable(p.Cluster)}
		}
		*list = append(*list, policy)
	}
}

// printable replaces control characters, which the CLI would send to the
// terminal, and invalid UTF-8, which protobuf cannot encode.
func printable(s string) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return unicode.ReplacementChar
		}
		return r
	}, s)
}

func allPrintable(list []string) (all []string) {
	for _, s := range list {
		all = append(all, printable(s))
	}
	return all
}
