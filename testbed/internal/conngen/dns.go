package conngen

import (
	"fmt"
	"net"
	"net/netip"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"
)

const (
	// Zone contains the names that [DNS] resolves.
	Zone = "age.example"
	// stableName has one address. changingName has eight new ones in each
	// response, like a name behind a CDN.
	stableName, changingName = "api." + Zone + ".", "cdn." + Zone + "."
)

// ListenDNS serves [Zone] on UDP port 53, with addresses in 198.18.0.0/15, which
// is reserved for benchmarks (RFC 2544).
func ListenDNS(netns string) (*Server, error) {
	return newServer(netns, func(s *Server) error {
		s.respond = new(zone).respond
		return s.listen(true, 53, false)
	})
}

type zone struct{ issued int }

func (z *zone) respond(request []byte) []byte {
	var query, response dns.Msg
	if query.Unpack(request) != nil || len(query.Question) != 1 {
		return nil
	}
	response.SetReply(&query)
	header := dns.RR_Header{Name: query.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 30}
	first := 1
	count := 1
	if header.Name == changingName {
		first = z.issued
		count = 8
		z.issued += count
	}
	for n := first; n < first+count; n++ {
		ip := net.IP{198, 18 | byte(n>>16&1), byte(n >> 8), byte(n)}
		response.Answer = append(response.Answer, &dns.A{Hdr: header, A: ip})
	}
	packed, _ := response.Pack()
	return packed
}

// lookUp resolves a name. Of 32 batches, one takes the changing name. It and one
// other also contact the addresses.
func (b *batch) lookUp() {
	switch b.number % 32 {
	case 1:
		b.contact(b.resolve(stableName))
	case 2:
		b.contact(b.resolve(changingName))
	default:
		b.resolve(stableName)
	}
}

func (b *batch) contact(ips map[int][]netip.Addr) {
	b.step(unix.POLLOUT, func(fd int) error {
		const discardPort = 9
		for _, ip := range ips[fd] {
			// Nothing is there: the datagram only has to pass the policy.
			_ = unix.Sendto(fd, []byte{echo}, 0, sockaddr(netip.AddrPortFrom(ip, discardPort)))
		}
		return nil
	})
}

// resolve returns the addresses that each socket got.
func (b *batch) resolve(name string) map[int][]netip.Addr {
	query, _ := new(dns.Msg).SetQuestion(name, dns.TypeA).Pack()
	b.send(query)
	ips := map[int][]netip.Addr{}
	b.step(unix.POLLIN, func(fd int) error {
		var response dns.Msg
		n, err := unix.Read(fd, b.buf[:])
		if err == nil {
			err = response.Unpack(b.buf[:n])
		}
		for _, record := range response.Answer {
			if a, ok := record.(*dns.A); ok {
				ip, _ := netip.AddrFromSlice(a.A.To4())
				ips[fd] = append(ips[fd], ip)
			}
		}
		// The changing name is meant to take the pod over its share of addresses.
		overShare := name == changingName && response.Rcode == dns.RcodeServerFailure
		if err == nil && len(ips[fd]) == 0 && !overShare {
			err = fmt.Errorf("%s has no address: %s", name, dns.RcodeToString[response.Rcode])
		}
		return err
	})
	return ips
}
