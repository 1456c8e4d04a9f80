package hubble

import (
	"cmp"
	"fmt"
	"strings"

	"causeway/observe/flow"
)

// summary starts as Hubble's does. What Hubble has no field for, such as byte
// counts and the exact drop reason, follows after a semicolon.
func (e Event) summary() string {
	r := e.Record
	switch {
	case r.Request != nil:
		return requestSummary(r.Request, e.Reply)
	case r.DNS != nil:
		return dnsSummary(r.DNS, e.Reply)
	}
	s := cmp.Or(r.Protocol, "unknown protocol")
	if flags := e.TCPFlags(); flags != 0 {
		s = "TCP Flags: " + flagNames(flags)
	} else if r.ICMP != nil {
		s += " " + e.icmpName()
	}
	switch {
	case r.Kind == flow.KindDrop:
		s += "; " + r.Reason
	case r.Event == flow.Updated || r.Event == flow.Closed || r.Event == flow.Reset:
		s += fmt.Sprintf("; %s, client sent %d B, server %d B", r.Event, r.Total.Bytes, r.Total.ReplyBytes)
	}
	if r.Moved {
		s += "; moved to another backend"
	}
	// Hubble's auth_type can only name SPIRE, which is not involved.
	if r.Authenticated {
		s += "; authenticated"
	}
	return s
}

var icmpNames = map[string]map[uint32]string{
	"ICMPv4": {0: "EchoReply", 3: "DestinationUnreachable", 8: "EchoRequest", 11: "TimeExceeded"},
	"ICMPv6": {1: "DestinationUnreachable", 2: "PacketTooBig", 3: "TimeExceeded", 128: "EchoRequest", 129: "EchoReply"},
}

func (e Event) icmpName() string {
	kind, code := e.ICMP()
	name := cmp.Or(icmpNames[e.Record.Protocol][kind], fmt.Sprint(kind))
	if code != 0 {
		name += fmt.Sprintf("(Code: %d)", code)
	}
	return name
}

// flagNames lists the flags in Hubble's order.
func flagNames(flags uint8) string {
	var names []string
	for _, f := range []struct {
		bit  uint8
		name string
	}{{SYN, "SYN"}, {ACK, "ACK"}, {RST, "RST"}, {FIN, "FIN"}, {PSH, "PSH"}, {urg, "URG"}, {ece, "ECE"}, {cwr, "CWR"}} {
		if flags&f.bit != 0 {
			names = append(names, f.name)
		}
	}
	return strings.Join(names, ", ")
}

func requestSummary(r *flow.Request, reply bool) string {
	s := fmt.Sprintf("%s %s %s", HTTPProtocol(r), r.Method, requestURL(r))
	switch {
	case reply:
		s = fmt.Sprintf("%s %d %dms (%s %s)", HTTPProtocol(r), r.Status, r.Latency.Milliseconds(), r.Method, requestURL(r))
	case r.Status == 0:
		s += "; no response"
	default:
		return s
	}
	if r.GRPC != nil {
		s += fmt.Sprintf("; gRPC status %d", *r.GRPC)
	}
	if r.Local != "" {
		s += "; " + r.Local
	}
	return s
}

func dnsSummary(d *flow.DNS, reply bool) string {
	m := dnsMessage(d, reply)
	if !reply {
		return fmt.Sprintf("DNS Query %s %s", m.Query, d.Type)
	}
	s := "DNS Answer"
	if m.Rcode != 0 {
		s += " RCode: " + d.RCode
	}
	if len(m.Ips) > 0 {
		s += fmt.Sprintf(" %q", strings.Join(m.Ips, ","))
	}
	if len(m.Cnames) > 0 {
		s += fmt.Sprintf(" CNAMEs: %q", strings.Join(m.Cnames, ","))
	}
	return fmt.Sprintf("%s TTL: %d (Proxy %s %s)", s, d.TTL, m.Query, d.Type)
}
