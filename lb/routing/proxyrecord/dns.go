package proxyrecord

import (
	"encoding/binary"
	"net/netip"

	"github.com/miekg/dns"
)

// dnsHeader is the size of a DNS message's header (RFC 1035, section 4.1.1).
const dnsHeader = 12

// ParseDNS sets the DNS fields from a query or response, and reports whether it
// has a question. Unlike dns.Msg, it keeps the complete answers of a message
// that was cut short.
func (r *Record) ParseDNS(message []byte) bool {
	if len(message) < dnsHeader || binary.BigEndian.Uint16(message[4:]) == 0 {
		return false
	}

	name, offset, err := dns.UnpackDomainName(message, dnsHeader)
	if err != nil || offset+4 > len(message) {
		return false
	}

	r.Host = append(r.Host[:0], name...)
	r.Method = append(r.Method[:0], dns.Type(binary.BigEndian.Uint16(message[offset:])).String()...)
	r.Status = -1
	r.TTL = 0
	r.IPs = r.IPs[:0]
	r.CNAMEs = r.CNAMEs[:0]
	if response := message[2]&0x80 != 0; !response {
		return true
	}

	r.Status = int(message[3] & 0xf)
	offset += 4
	for i := range min(int(binary.BigEndian.Uint16(message[6:])), maxAnswers+maxCNAMEs) {
		var answer dns.RR
		if offset >= len(message) {
			break
		}
		if answer, offset, err = dns.UnpackRR(message, offset); err != nil {
			break
		}
		if ttl := answer.Header().Ttl; i == 0 || ttl < r.TTL {
			r.TTL = ttl
		}
		r.addAnswer(answer)
	}
	return true
}

func (r *Record) addAnswer(answer dns.RR) {
	var ip []byte
	switch a := answer.(type) {
	case *dns.A:
		ip = a.A
	case *dns.AAAA:
		ip = a.AAAA
	case *dns.CNAME:
		if len(r.CNAMEs) < maxCNAMEs {
			r.CNAMEs = append(r.CNAMEs, a.Target)
		}
	}
	if a, ok := netip.AddrFromSlice(ip); ok && len(r.IPs) < maxAnswers {
		r.IPs = append(r.IPs, a.Unmap())
	}
}
