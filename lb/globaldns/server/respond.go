package server

import (
	"github.com/miekg/dns"

	"causeway/lb/globaldns"
)

const (
	// headerSize is the size of a message's header, in bytes.
	headerSize = 12
	// maxUDPSize fits the smallest IPv6 MTU, so that no response is fragmented.
	maxUDPSize = 1232
)

// delivery is how a response is sent.
type delivery int

const (
	overUDP delivery = iota
	overTCP
	// redirectToTCP is an empty, truncated response to a client over its limit.
	redirectToTCP
)

// isQuery reports whether a message deserves a response. Responding to a response
// would let a forged packet start a loop between two servers.
func isQuery(message []byte) bool { return len(message) >= headerSize && message[2]&0x80 == 0 }

// respond returns the response to a message that satisfies isQuery.
func (s *server) respond(message []byte, how delivery) ([]byte, error) {
	var query dns.Msg
	malformed := query.Unpack(message) != nil // The header is set in any case.
	reply := new(dns.Msg).SetReply(&query)
	var options []*dns.OPT
	for _, rr := range query.Extra {
		if opt, ok := rr.(*dns.OPT); ok {
			options = append(options, opt)
		}
	}
	cluster := ""
	switch {
	case query.Opcode != dns.OpcodeQuery:
		reply.Rcode = dns.RcodeNotImplemented
	case malformed || len(query.Question) != 1 || len(options) > 1:
		reply.Rcode = dns.RcodeFormatError
		reply.Question = nil
	case len(options) == 1 && options[0].Version() != 0:
		reply.Rcode = dns.RcodeBadVers
	case how == redirectToTCP:
		reply.Truncated = true
	default:
		cluster = s.data.answer(query.Question[0], reply)
	}
	size := dns.MinMsgSize
	if len(options) > 0 {
		size = min(int(options[0].UDPSize()), maxUDPSize)
		reply.SetEdns0(maxUDPSize, options[0].Do())
	}
	if how == overTCP {
		size = dns.MaxMsgSize
	}
	reply.Truncate(size)
	reply.Compress = true
	if how != redirectToTCP {
		s.count(func(c *globaldns.Status) {
			c.Responses[rcodeName(reply.Rcode)]++
			if cluster != "" {
				c.Answers[cluster]++
			}
		})
	}
	return reply.Pack()
}

func rcodeName(rcode int) string {
	if rcode == dns.RcodeBadVers { // TSIG's BADSIG has the same number.
		return "BADVERS"
	}
	return dns.RcodeToString[rcode]
}
