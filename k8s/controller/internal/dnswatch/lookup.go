package dnswatch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
)

const (
	queryTimeout = 2 * time.Second
	maxCNAMEs    = 8
	// udpSize avoids fragments: https://www.dnsflagday.net/2020/.
	udpSize = 1232
)

// An answer without addresses is negative. Package net would not give the TTL.
type answer struct {
	addresses []netip.Addr
	ttl       time.Duration
	// fallback means that it is not from the first name server.
	fallback bool
}

// resolver asks recursive name servers. It uses no search domains, because a name
// must mean the same in every namespace.
type resolver struct {
	resolvConf string
	port       string // replaces 53 in tests
	// failures counts each server's failed queries since its last answer.
	failures map[string]int
}

func (r *resolver) lookup(ctx context.Context, q Question) (answer, error) {
	conf, err := dns.ClientConfigFromFile(r.resolvConf)
	if err != nil {
		return answer{}, fmt.Errorf("read the name servers: %w", err)
	}

	if len(conf.Servers) == 0 {
		return answer{}, fmt.Errorf("%s lists no name server", r.resolvConf)
	}

	return r.askInOrder(ctx, conf.Servers, cmp.Or(r.port, conf.Port), q)
}

// askInOrder starts with the first server at every lookup. A fallback, such as a public
// resolver, may not know a private zone, or may have other addresses for it. So its answer
// counts only while all servers before it are down, and cannot say that there is no address.
//
// A server is down after three failed lookups in a row, and the name is then looked up at
// least every 5 s. A name's addresses are withdrawn after three negative answers in a row from
// the first server. A cached copy of such an answer counts again only after its SOA's TTL, or
// after 5 minutes.
func (r *resolver) askInOrder(ctx context.Context, servers []string, port string, q Question) (answer, error) {
	if r.failures == nil {
		r.failures = map[string]int{}
	}

	var firstErr error
	earlierAreDown := true
	for i, server := range servers {
		found, err := ask(ctx, net.JoinHostPort(server, port), q)
		if err != nil {
			r.failures[server]++
			earlierAreDown = earlierAreDown && r.failures[server] >= failuresNeeded
			firstErr = cmp.Or(firstErr, fmt.Errorf("name server %s: %w", server, err))
			continue
		}
		delete(r.failures, server)

		if i == 0 {
			return found, nil
		}
		if !earlierAreDown {
			break
		}
		if len(found.addresses) > 0 {
			found.fallback = true
			found.ttl = min(found.ttl, idlePause) // The first server may be back soon.
			return found, nil
		}
	}

	return answer{}, firstErr
}

func ask(ctx context.Context, server string, q Question) (answer, error) {
	kind := dns.TypeA
	if q.IPv6 {
		kind = dns.TypeAAAA
	}
	query := new(dns.Msg).SetQuestion(dns.Fqdn(q.Name), kind).SetEdns0(udpSize, false)

	client := dns.Client{Timeout: queryTimeout}
	response, _, err := client.ExchangeContext(ctx, query, server)
	if err == nil && response.Truncated {
		client.Net = "tcp"
		response, _, err = client.ExchangeContext(ctx, query, server)
	}

	var failed *net.OpError
	switch {
	case errors.As(err, &failed): // Its text has a random port.
		return answer{}, failed.Err
	case err != nil:
		return answer{}, err
	case response.Rcode != dns.RcodeSuccess && response.Rcode != dns.RcodeNameError:
		return answer{}, fmt.Errorf("it responded with %s", dns.RcodeToString[response.Rcode])
	}

	found := addressesOf(response.Answer, dns.Fqdn(q.Name), kind)
	if len(found.addresses) == 0 {
		found.ttl = negativeTTL(response.Ns)
	}
	return found, nil
}

// negativeTTL returns how long a cache repeats a negative answer (RFC 2308, section 5).
func negativeTTL(authority []dns.RR) time.Duration {
	for _, record := range authority {
		if soa, ok := record.(*dns.SOA); ok {
			return time.Duration(min(soa.Hdr.Ttl, soa.Minttl)) * time.Second
		}
	}
	return 0
}

// addressesOf follows a response's CNAMEs from name. Records of other names are ignored.
func addressesOf(records []dns.RR, name string, kind uint16) answer {
	found := answer{ttl: maxPause}

	for hops := 0; name != "" && hops <= maxCNAMEs; hops++ {
		owner := name
		name = ""

		for _, record := range records {
			h := record.Header()
			if !strings.EqualFold(h.Name, owner) || (h.Rrtype != kind && h.Rrtype != dns.TypeCNAME) {
				continue
			}
			found.ttl = min(found.ttl, time.Duration(h.Ttl)*time.Second)

			var ip net.IP
			switch record := record.(type) {
			case *dns.CNAME:
				name = record.Target
			case *dns.A:
				ip = record.A.To4()
			case *dns.AAAA:
				ip = record.AAAA
			}
			if address, ok := netip.AddrFromSlice(ip); ok {
				found.addresses = append(found.addresses, address)
			}
		}
	}

	slices.SortFunc(found.addresses, netip.Addr.Compare)
	found.addresses = slices.Compact(found.addresses)

	return found
}
