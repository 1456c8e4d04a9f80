package flows

import (
	"encoding/hex"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/miekg/dns"

	"causeway/datapath"
	"causeway/identity"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/lb/routing/proxyrecord"
	"causeway/observe/flow"
	"causeway/policy"
)

// ProxySink returns the sink for the records of one proxy process.
func (c *Collector) ProxySink(gateway bool) proxyrecord.Sink {
	return &proxySink{collector: c, gateway: gateway}
}

// proxySink validates every field, because the gateway proxy faces the internet.
type proxySink struct {
	collector *Collector
	gateway   bool
	// started is set between a frame's first record and its end.
	started  bool
	rejected uint64
}

func (s *proxySink) Record(in *proxyrecord.Record) {
	isDNS := in.Protocol == proxyrecord.DNSOverUDP || in.Protocol == proxyrecord.DNSOverTCP
	if s.gateway && (isDNS || in.Redirected) {
		s.rejected++ // It serves no pod's own connections, and must not name IPs for pods.
		return
	}
	c := s.collector
	c.mu.Lock()
	defer c.mu.Unlock()
	if !s.started {
		s.started = true
		c.refresh()
	}
	r := c.proxied(in, s.gateway)
	r.Detail = printable(in.Detail)
	switch {
	case isDNS:
		c.setDNS(r, in)
		if in.Local != "" {
			r.Verdict, r.Reason, r.Policies = flow.Dropped, printable(in.Local), nil
		}
	case in.Protocol == proxyrecord.ForwardedTCP:
		r.Kind = flow.KindConnection
		r.Event = flow.Established
		r.Proxied = true
		r.Policies = nil
	case in.Protocol != proxyrecord.TCP:
		r.Kind, r.Request = flow.KindRequest, c.request(in)
		r.Total = flow.Counts{Bytes: uint64(max(in.In, 0)), ReplyBytes: uint64(max(in.Out, 0))}
		r.Added = r.Total
		if s.gateway {
			c.upstreams.learnRequest(identity.Ingress, r)
		} else {
			c.upstreams.learnRequest(r.Source.Identity, r)
		}
	case in.Denied || in.Audited:
		r.Kind = flow.KindPolicy
	default:
		r.Kind, r.Verdict, r.Reason, r.Policies = flow.KindDrop, flow.Dropped, dropReason(in), nil
	}
	if !s.gateway {
		c.names.backends.nameDenied(c.names.directory, r)
	}
	if in.Redirected && !in.Ingress {
		if !isDNS {
			preferName(&r.Destination, in.Host)
		}
		c.batch = c.redirects.add(c.batch, r)
	} else {
		c.batch = append(c.batch, r)
	}
}

func (s *proxySink) Flush(lost uint64) {
	c := s.collector
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cfg.Store.Lose(flow.InProxy, lost+s.rejected)
	s.started = false
	s.rejected = 0
	c.publish()
}

// preferName moves the name that the client asked for to the front of an end's
// names. Any other name is ignored, because a client can send what it likes.
func preferName(to *flow.End, host []byte) {
	if len(to.Names) < 2 {
		return
	}
	name, _, _ := strings.Cut(string(host), ":")
	if i := slices.IndexFunc(to.Names, func(n string) bool { return strings.EqualFold(n, name) }); i > 0 {
		who := *to.Who // Other records share it.
		who.Names = slices.Concat(to.Names[i:i+1], to.Names[:i], to.Names[i+1:])
		to.Who = &who
	}
}

// dropReason uses the datapath's wording where it has the same reason.
func dropReason(in *proxyrecord.Record) string {
	switch {
	case in.Local != "no backend":
		return printable(in.Local)
	case in.Redirected: // The destination was already chosen.
		return "connect failed"
	}
	return datapath.DropNoBackend
}

// proxied returns a record with the ends, Service and verdict of a proxy's record.
func (c *Collector) proxied(in *proxyrecord.Record, gateway bool) *flow.Record {
	ns := &c.names
	r := &flow.Record{Time: in.End, Verdict: flow.Forwarded, Direction: flow.Egress, Protocol: "TCP"}
	if age := ns.now.Sub(in.End); age < -time.Second || age > 24*time.Hour {
		r.Time = ns.now
	}
	protocol := policy.TCP
	client := identity.Number(in.ClientIdentity)
	began := r.Time.Add(-max(in.Took, 0))
	if in.Protocol == proxyrecord.DNSOverUDP {
		r.Protocol = "UDP"
		protocol = policy.UDP
	}
	if gateway {
		client = identity.Unknown
	}
	if gateway || in.Ingress {
		r.Direction = flow.Ingress
	}
	r.Source, r.Destination = ns.end(in.Client, client, began), ns.end(in.Backend, identity.Unknown, began)
	ns.addNames(r)
	switch {
	case gateway && in.Denied:
		r.Verdict, r.Reason, r.Policies = flow.Dropped, datapath.DropPolicy, c.gatewayPolicies(r, in, policy.Refused)
	case gateway && in.Audited:
		r.Verdict, r.Policies = flow.Audited, c.gatewayPolicies(r, in, policy.WouldRefuse)
	case in.Denied:
		r.Verdict = flow.Dropped
		r.Reason = datapath.DropPolicy
		r.Policies = c.verdicts.deciding(r, r.Destination, protocol, policy.Refused)
	case in.Audited:
		r.Verdict = flow.Audited
		r.Policies = c.verdicts.deciding(r, r.Destination, protocol, policy.WouldRefuse)
	case !gateway && in.Backend.IsValid():
		r.Policies = c.verdicts.deciding(r, r.Destination, protocol, 0)
	}
	switch {
	case in.Service.Name != "":
		service := ns.service(lb.Name{
			Namespace: printable(in.Service.Namespace), Name: printable(in.Service.Name),
		}, in.Frontend)
		r.Service = service.service
		if in.Denied || !in.Backend.IsValid() {
			r.Destination = service.end()
		}
	case gateway && !in.Backend.IsValid():
		r.Destination = c.gatewayAt(in.Frontend)
	}
	return r
}

func (c *Collector) gatewayAt(frontend netip.AddrPort) flow.End {
	return flow.End{IP: frontend.Addr(), Port: frontend.Port(), Identity: identity.Ingress, Who: c.gateway}
}

// gatewayPolicies returns the gateway's own policies that deny the backend of a record, or
// else its client.
func (c *Collector) gatewayPolicies(r *flow.Record, in *proxyrecord.Record, denial policy.Denial) []flow.Policy {
	gateway := c.gatewayAt(in.Frontend)
	if in.Backend.IsValid() {
		onward := &flow.Record{Time: r.Time, Direction: flow.Egress, Source: gateway}
		if denying := c.verdicts.deciding(onward, r.Destination, policy.TCP, denial); len(denying) > 0 {
			return denying
		}
	}
	return c.verdicts.deciding(r, gateway, policy.TCP, denial)
}

var requestProtocols = [...]string{proxyrecord.HTTP1: "http/1.1", proxyrecord.HTTP2: "http/2", proxyrecord.GRPC: "grpc"}

func (c *Collector) request(in *proxyrecord.Record) *flow.Request {
	q := &flow.Request{
		Protocol: requestProtocols[in.Protocol], TLS: in.TLS, Method: c.text(in.Method),
		Host: c.text(proxyrecord.CleanHost(in.Host)), Path: printable(string(proxyrecord.CleanPath(in.Path))),
		Latency: max(in.Took, 0), Retries: max(in.Retries, 0), Local: printable(in.Local),
		Parent: c.label(in.Parent), Route: c.label(in.Route),
	}
	if in.Status >= 100 && in.Status <= 999 {
		q.Status = in.Status
	}
	if in.GRPC >= 0 {
		q.GRPC = new(min(in.GRPC, 255))
	}
	var id [16]byte
	if len(in.TraceID) == hex.EncodedLen(len(id)) {
		if _, err := hex.Decode(id[:], in.TraceID); err == nil && id != [16]byte{} {
			q.TraceID = string(in.TraceID)
			q.Sampled = in.Sampled
		}
	}
	return q
}

// setDNS makes r the record of a DNS query, and learns the names of its IPs.
func (c *Collector) setDNS(r *flow.Record, in *proxyrecord.Record) {
	d := &flow.DNS{Query: c.text(in.Host), Type: c.text(in.Method), TTL: in.TTL}
	if len(in.IPs) > 0 {
		d.IPs = slices.Clone(in.IPs)
	}
	for _, name := range in.CNAMEs {
		d.CNAMEs = append(d.CNAMEs, printable(name))
	}
	d.RCode = dns.RcodeToString[in.Status]
	if d.RCode == "" && in.Status >= 0 {
		d.RCode = "RCODE" + strconv.Itoa(in.Status)
	}
	r.Kind = flow.KindDNS
	r.DNS = d
	c.names.learn(r.Source.IP, d.Query, d.IPs)
	c.checkResolved(r)
}

// text shares the strings that many records repeat.
func (c *Collector) text(raw []byte) string {
	if text, ok := c.texts.recent[string(raw)]; ok {
		return text
	}
	key := string(raw)
	text := printable(key)
	c.texts.put(key, text)
	return text
}

// label returns KIND/NAMESPACE/NAME, without the namespace if there is none.
func (c *Collector) label(id routing.ID) string {
	if id.Name == "" {
		return ""
	}
	var scratch [128]byte
	text := append(append(scratch[:0], id.Kind...), '/')
	if id.Namespace != "" {
		text = append(append(text, id.Namespace...), '/')
	}
	return c.text(append(text, id.Name...))
}

// printable percent-encodes all but printable ASCII, so that the text is safe in
// terminals, metric labels and protobuf strings. Its length is limited.
func printable(text string) string {
	const limit, digits = 512, "0123456789ABCDEF"
	if !strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' }) {
		return text
	}
	var b strings.Builder
	for i := 0; i < len(text) && b.Len() < limit; i++ {
		if c := text[i]; c < ' ' || c > '~' {
			b.Write([]byte{'%', digits[c>>4], digits[c&15]})
		} else {
			b.WriteByte(c)
		}
	}
	return b.String()
}
