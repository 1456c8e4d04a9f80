package hubble

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"strconv"
	"strings"

	flowpb "github.com/cilium/cilium/api/v1/flow"
	observerpb "github.com/cilium/cilium/api/v1/observer"
	relaypb "github.com/cilium/cilium/api/v1/relay"
	"google.golang.org/protobuf/encoding/protojson"

	"causeway/identity"
	"causeway/observe/flow"
)

// ParseResponse decodes a line of a flow export or of "hubble observe -o jsonpb".
// It is the inverse of [Event.Response], as far as Hubble's format allows: a record
// has the ends, verdict and flags of one event, and no node of an end, policies or
// details of a request. Its counts only say in which directions packets were seen.
//
// The item is empty for an event that only repeats what another one says.
func ParseResponse(line []byte) (flow.Item, error) {
	var response observerpb.GetFlowsResponse
	if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(line, &response); err != nil {
		return flow.Item{}, err
	}
	if f := response.GetFlow(); f != nil {
		r, err := parseFlow(f)
		return flow.Item{Record: r}, err
	}
	if lost := response.GetLostEvents(); lost != nil {
		return flow.Item{Lost: &flow.Lost{Node: response.NodeName, Count: lost.NumEventsLost, Where: flow.InReader}}, nil
	}
	var item flow.Item
	status := response.GetNodeStatus()
	if state := status.GetStateChange(); state != relaypb.NodeState_NODE_CONNECTED {
		for _, name := range status.GetNodeNames() {
			item.Nodes = append(item.Nodes, flow.NodeState{Node: name, Error: cmp.Or(status.Message, state.String())})
		}
	}
	return item, nil
}

func parseFlow(f *flowpb.Flow) (*flow.Record, error) {
	if f.Time == nil {
		return nil, errors.New("the flow has no time")
	}
	reply := f.GetIsReply().GetValue()
	r := &flow.Record{
		Time: f.Time.AsTime(), Node: f.NodeName, Verdict: keyOf(verdicts, f.Verdict),
		Direction: keyOf(directions, f.TrafficDirection),
	}
	if r.Verdict == "" {
		return nil, fmt.Errorf("the flow has the unsupported verdict %s", f.Verdict)
	}
	var errs [3]error
	r.Source, errs[0] = parseEnd(f.Source, f.GetIP().GetSource(), f.SourceNames)
	r.Destination, errs[1] = parseEnd(f.Destination, f.GetIP().GetDestination(), f.DestinationNames)
	errs[2] = parseLayer4(r, f.L4)
	if err := cmp.Or(errs[:]...); err != nil {
		return nil, err
	}
	service := f.DestinationService
	if reply {
		r.Source, r.Destination, r.Flags, r.ReplyFlags, service = r.Destination, r.Source, 0, r.Flags, f.SourceService
	}
	if service != nil {
		r.Service = &flow.Service{}
		r.Service.Namespace = service.Namespace
		r.Service.Name.Name = service.Name
	}
	switch kind := f.GetEventType().GetType(); {
	case f.L7 != nil:
		return parseLayer7(r, f.L7, reply), nil
	case kind == typePolicy:
		r.Kind = flow.KindPolicy
	case f.DropReasonDesc == flowpb.DropReason_POLICY_DENIED:
		return nil, nil // It follows its verdict.
	case r.Verdict == flow.Dropped:
		r.Kind, r.Reason = flow.KindDrop, f.DropReasonDesc.String()
	default:
		parseTrace(r, f.TraceReason, reply)
	}
	return r, nil
}

func keyOf[K, V comparable](values map[K]V, value V) (key K) {
	for k, v := range values {
		if v == value {
			return k
		}
	}
	return key
}

func parseEnd(p *flowpb.Endpoint, ip string, names []string) (end flow.End, err error) {
	who := &flow.Who{Cluster: p.GetClusterName(), Namespace: p.GetNamespace(), Pod: p.GetPodName(), Names: names}
	end = flow.End{Identity: identity.Number(p.GetIdentity()), Who: who}
	if owners := p.GetWorkloads(); len(owners) > 0 {
		who.Workload, who.WorkloadKind = owners[0].GetName(), owners[0].GetKind()
	}
	for _, label := range p.GetLabels() {
		source, text, _ := strings.Cut(label, ":")
		switch key, value, _ := strings.Cut(text, "="); {
		case source == "reserved":
			who.Workload = key
		case source == "k8s" && key != clusterLabel && key != identity.NamespaceLabel:
			if who.Labels == nil {
				who.Labels = map[string]string{identity.NamespaceLabel: who.Namespace}
			}
			who.Labels[key] = value
		}
	}
	if ip != "" {
		end.IP, err = netip.ParseAddr(ip)
	}
	return end, err
}

func parseLayer4(r *flow.Record, l4 *flowpb.Layer4) error {
	var ports interface {
		GetSourcePort() uint32
		GetDestinationPort() uint32
	}
	var icmp interface {
		GetType() uint32
		GetCode() uint32
	}
	switch p := l4.GetProtocol().(type) {
	case *flowpb.Layer4_TCP:
		r.Protocol, ports, r.Flags = "TCP", p.TCP, parseFlags(p.TCP.GetFlags())
	case *flowpb.Layer4_UDP:
		r.Protocol = "UDP"
		ports = p.UDP
	case *flowpb.Layer4_SCTP:
		r.Protocol = "SCTP"
		ports = p.SCTP
	case *flowpb.Layer4_ICMPv4:
		r.Protocol = "ICMPv4"
		icmp = p.ICMPv4
	case *flowpb.Layer4_ICMPv6:
		r.Protocol = "ICMPv6"
		icmp = p.ICMPv6
	}
	switch {
	case ports != nil && max(ports.GetSourcePort(), ports.GetDestinationPort()) > math.MaxUint16:
		return errors.New("a port is above 65535")
	case ports != nil:
		r.Source.Port, r.Destination.Port = uint16(ports.GetSourcePort()), uint16(ports.GetDestinationPort())
	case icmp != nil && max(icmp.GetType(), icmp.GetCode()) > math.MaxUint8:
		return errors.New("an ICMP type or code is above 255")
	case icmp != nil:
		r.ICMP = &flow.ICMP{Type: uint8(icmp.GetType()), Code: uint8(icmp.GetCode())}
	}
	return nil
}

func parseFlags(f *flowpb.TCPFlags) (flags uint8) {
	for i, set := range []bool{f.GetFIN(), f.GetSYN(), f.GetRST(), f.GetPSH(), f.GetACK()} {
		if set {
			flags |= 1 << i
		}
	}
	return flags
}

func parseTrace(r *flow.Record, reason flowpb.TraceReason, reply bool) {
	r.Kind = flow.KindConnection
	r.Total.Packets = 1
	flags := r.Flags | r.ReplyFlags
	switch {
	case reason == flowpb.TraceReason_NEW:
		r.Event = flow.Opened
	case flags&RST != 0:
		r.Event = flow.Reset
	case flags&FIN != 0:
		r.Event = flow.Closed
	case reply:
		r.Event = flow.Established
	default:
		r.Event = flow.Updated
	}
	// An ACK shows that the other end has sent something.
	if reply || flags&ACK != 0 {
		r.Total.ReplyPackets = 1
	}
}

// parseLayer7 returns nil for a request or query that was forwarded: its response
// follows, or else the connection's records say what happened.
func parseLayer7(r *flow.Record, l7 *flowpb.Layer7, reply bool) *flow.Record {
	if !reply && r.Verdict != flow.Dropped {
		return nil
	}
	if d := l7.GetDns(); d != nil {
		r.Kind = flow.KindDNS
		r.DNS = &flow.DNS{Query: d.Query}
		if reply {
			r.DNS.RCode = cmp.Or(keyOf(rcodes, d.Rcode), "RCODE"+strconv.Itoa(int(d.Rcode)))
		}
		return r
	}
	http := l7.GetHttp()
	r.Kind, r.Request = flow.KindRequest, &flow.Request{Method: http.GetMethod(), Status: int(http.GetCode())}
	return r
}
