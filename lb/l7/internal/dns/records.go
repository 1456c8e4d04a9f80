package dns

import (
	"net/netip"
	"time"

	"causeway/lb/l7/gate"
	"causeway/lb/routing/proxyrecord"
	"causeway/policy"
)

// record buffers a response, or a query that got none, for the agent's flow
// records.
func (p *Proxy) record(v *gate.Verdict, from netip.AddrPort, message []byte, denied bool) {
	p.recordWithReason(v, from, message, denied, "")
}

// recordWithReason is record with the reason why the proxy has dropped the query.
func (p *Proxy) recordWithReason(
	v *gate.Verdict, from netip.AddrPort, message []byte, denied bool, reason string,
) {
	if !p.Records.Admit() {
		return
	}

	r := proxyrecord.Record{
		Protocol: proxyrecord.DNSOverUDP, Redirected: true, Denied: denied, End: time.Now(),
		Client: netip.AddrPortFrom(from.Addr(), 0), ClientIdentity: uint32(v.PodIdentity),
		Backend: netip.AddrPortFrom(v.Peer, v.Port), Local: reason,
	}
	if !r.ParseDNS(message) {
		return
	}

	if v.Protocol == policy.TCP {
		r.Protocol = proxyrecord.DNSOverTCP
	}
	r.Audited = !denied && v.WouldDeny(&policy.Said{Query: string(r.Host)})
	p.Records.Add(&r)
}

// recordDenial records a denied query with the proxy's response, if there is one.
func (p *Proxy) recordDenial(v *gate.Verdict, from netip.AddrPort, query, refusal []byte) {
	if refusal != nil {
		query = refusal
	}
	p.record(v, from, query, true)
}
