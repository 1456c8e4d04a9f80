package hubble

import (
	"fmt"
	"strconv"
	"strings"

	flowpb "github.com/cilium/cilium/api/v1/flow"

	"causeway/observe/flow"
)

func (e Event) addL7(f *flowpb.Flow) {
	f.Type, f.L7 = flowpb.FlowType_L7, &flowpb.Layer7{Type: flowpb.L7FlowType_REQUEST}
	if e.Reply {
		f.L7.Type = flowpb.L7FlowType_RESPONSE
	}
	r := e.Record.Request
	if r == nil {
		f.L7.Record = &flowpb.Layer7_Dns{Dns: dnsMessage(e.Record.DNS, e.Reply)}
		return
	}
	http := &flowpb.HTTP{Method: printable(r.Method), Url: requestURL(r), Protocol: HTTPProtocol(r)}
	if e.Reply {
		http.Code = uint32(r.Status)
		f.L7.LatencyNs = uint64(max(r.Latency, 0))
	}
	f.L7.Record = &flowpb.Layer7_Http{Http: http}
	if r.TraceID != "" {
		f.TraceContext = &flowpb.TraceContext{Parent: &flowpb.TraceParent{TraceId: printable(r.TraceID)}}
	}
}

// requestURL percent-encodes the bytes that a URL cannot contain.
func requestURL(r *flow.Request) string {
	url := []byte("http://")
	if r.TLS {
		url = []byte("https://")
	}
	for _, c := range []byte(r.Host + r.Path) {
		if c <= ' ' || c > '~' {
			url = fmt.Appendf(url, "%%%02X", c)
		} else {
			url = append(url, c)
		}
	}
	return string(url)
}

// absolute adds the final dot that Hubble's DNS names have.
func absolute(name string) string { return printable(strings.TrimSuffix(name, ".")) + "." }

func dnsMessage(d *flow.DNS, reply bool) *flowpb.DNS {
	m := &flowpb.DNS{Query: absolute(d.Query), Qtypes: []string{printable(d.Type)}, ObservationSource: "proxy"}
	if !reply {
		return m
	}
	m.Rcode = RCode(d.RCode)
	m.Ttl = d.TTL
	for _, name := range d.CNAMEs {
		m.Cnames = append(m.Cnames, absolute(name))
		m.Rrtypes = append(m.Rrtypes, "CNAME")
	}
	for _, ip := range d.IPs {
		kind := "AAAA"
		if ip.Is4() {
			kind = "A"
		}
		m.Ips = append(m.Ips, ipText(ip))
		m.Rrtypes = append(m.Rrtypes, kind)
	}
	return m
}

var rcodes = map[string]uint32{
	"NOERROR": 0, "FORMERR": 1, "SERVFAIL": 2, "NXDOMAIN": 3, "NOTIMP": 4, "REFUSED": 5,
	"YXDOMAIN": 6, "YXRRSET": 7, "NXRRSET": 8, "NOTAUTH": 9, "NOTZONE": 10,
}

// RCode returns the number of a DNS response code. An unknown name counts as
// SERVFAIL, so that it does not look like a success.
func RCode(name string) uint32 {
	if code, known := rcodes[name]; known {
		return code
	}
	if code, err := strconv.ParseUint(strings.TrimPrefix(name, "RCODE"), 10, 12); err == nil {
		return uint32(code)
	}
	return rcodes["SERVFAIL"]
}
