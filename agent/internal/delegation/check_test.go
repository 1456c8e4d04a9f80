package delegation

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"causeway/observe/api"
)

const (
	resolver, parent, east, west, stranger = "192.0.2.53", "192.0.2.1", "192.0.2.10", "192.0.2.20", "192.0.2.99"

	eastNS   = "g.eu.example.com. NS east.ns.g.eu.example.com.\n"
	westNS   = "g.eu.example.com. NS west.ns.g.eu.example.com.\n"
	eastGlue = "east.ns.g.eu.example.com. A " + east + "\n"
	westGlue = "West.NS.g.eu.example.com. A " + west + "\n"
)

var zone = api.DNSZone{Name: "g.eu.example.com", Servers: []api.DNSServer{
	{Cluster: "east", Name: "east.ns.g.eu.example.com", Addresses: []netip.Addr{netip.MustParseAddr(east)}},
	{Cluster: "west", Name: "west.ns.g.eu.example.com", Addresses: []netip.Addr{netip.MustParseAddr(west)}},
}, Omitted: []api.DNSServer{{Cluster: "north", Name: "north.ns.g.eu.example.com"}}}

var names = []api.DNSName{
	{Name: "both." + zone.Name, Clusters: []api.DNSCluster{{Cluster: "east", Share: 100}, {Cluster: "west"}}},
	{Name: "one." + zone.Name, Clusters: []api.DNSCluster{{Cluster: "east", Share: 100}}},
}

// network has a function for each address that responds. It sends no packets.
type network map[string]func(response *dns.Msg)

func (n network) exchange(_ context.Context, query *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
	respond := n[to.Addr().String()]
	if respond == nil || query.RecursionDesired != (to.Addr().String() == resolver) {
		return nil, errors.New("i/o timeout")
	}
	response := new(dns.Msg).SetReply(query)
	respond(response)
	return response, nil
}

func records(text string) (all []dns.RR) {
	for line := range strings.Lines(text) {
		rr, err := dns.NewRR(line)
		if err != nil {
			panic(err)
		}
		all = append(all, rr)
	}
	return all
}

func answers(text string) func(*dns.Msg) {
	return func(m *dns.Msg) {
		m.Authoritative = true
		for _, rr := range records(text) {
			if q := m.Question[0]; rr.Header().Name == q.Name && rr.Header().Rrtype == q.Qtype {
				m.Answer = append(m.Answer, rr)
			}
		}
	}
}

func refers(servers, glue string) func(*dns.Msg) {
	return func(m *dns.Msg) { m.Ns, m.Extra = records(servers), records(glue) }
}

func fails(code int, authoritative bool) func(*dns.Msg) {
	return func(m *dns.Msg) {
		m.Rcode = code
		m.Authoritative = authoritative
	}
}

func TestCheck(t *testing.T) {
	for name, c := range map[string]struct {
		changes        network
		state, finding string
	}{
		"as printed": {nil, api.DelegationOK, ""},
		"not delegated": {
			network{parent: fails(dns.RcodeNameError, true)}, api.DelegationBroken,
			"a.iana.test (192.0.2.1), a server of example.com, has no NS records",
		},
		"one cluster missing": {
			network{parent: refers(eastNS, eastGlue)}, api.DelegationImpaired, "lacks the NS record west.ns.",
		},
		"no glue": {network{parent: refers(eastNS+westNS, "")}, api.DelegationBroken, "has no A or AAAA record"},
		"stale glue": {
			network{parent: refers(eastNS+westNS, eastGlue+"west.ns.g.eu.example.com. A "+stranger)},
			api.DelegationImpaired, "is [192.0.2.99], but cluster west has [192.0.2.20]",
		},
		"lame": {
			network{east: fails(dns.RcodeRefused, false), west: fails(dns.RcodeRefused, false)},
			api.DelegationBroken, "responds with REFUSED",
		},
		"an empty cluster": {
			network{west: func(m *dns.Msg) {
				m.Authoritative = m.Question[0].Qtype == dns.TypeSOA
				if !m.Authoritative {
					m.Rcode = dns.RcodeServerFailure
				}
			}},
			api.DelegationImpaired, "(192.0.2.20) responds to one.g.eu.example.com with SERVFAIL",
		},
		"an import scope": {
			network{parent: refers(eastNS+westNS+"g.eu.example.com. NS north.ns.g.eu.example.com.", eastGlue+westGlue)},
			api.DelegationImpaired, "because north has an import scope",
		},
		"silence is no proof": {network{east: nil, west: nil}, api.DelegationImpaired, "this node gets no response"},
		"another provider": {
			network{
				parent:   refers("g.eu.example.com. NS old.iana.test.", ""),
				stranger: answers("g.eu.example.com. NS old.iana.test."),
			},
			api.DelegationBroken, "serves another version of the zone",
		},
		"parent down":    {network{parent: nil}, api.DelegationUnknown, "a.iana.test (192.0.2.1): i/o timeout"},
		"parent refuses": {network{parent: fails(dns.RcodeRefused, false)}, api.DelegationUnknown, "REFUSED"},
		"cached NXDOMAIN": {
			network{parent: fails(dns.RcodeNameError, false)}, api.DelegationUnknown, "non-authoritative",
		},
		"resolver fails": {
			network{resolver: fails(dns.RcodeServerFailure, false)}, api.DelegationUnknown, "SERVFAIL",
		},
		"resolver is empty": {network{resolver: answers("")}, api.DelegationUnknown, "no NS records for any zone"},
	} {
		t.Run(name, func(t *testing.T) {
			n := network{
				// eu.example.com is no zone.
				resolver: answers("example.com. NS a.iana.test.\na.iana.test. A " + parent +
					"\nold.iana.test. A " + stranger),
				parent: refers(eastNS+westNS, eastGlue+westGlue),
				east:   answers(eastNS + westNS), west: answers(eastNS + westNS),
			}
			maps.Copy(n, c.changes)
			resolvers := []netip.AddrPort{netip.MustParseAddrPort(resolver + ":53")}
			got := checker{resolvers, n.exchange, api.GlobalDNS{Names: names}}.check(t.Context(), zone)
			if got.State != c.state || !strings.Contains(strings.Join(got.Findings, "; "), c.finding) {
				t.Errorf("got %s, %q; want %s, %q", got.State, got.Findings, c.state, c.finding)
			}
		})
	}
}

func TestOnlyABrokenZoneWithNamesIsAProblem(t *testing.T) {
	for _, c := range []struct {
		state              string
		used               bool
		problems, degraded int
	}{
		{api.DelegationOK, true, 0, 0}, {api.DelegationBroken, true, 1, 0}, {api.DelegationBroken, false, 0, 1},
		{api.DelegationImpaired, true, 0, 1}, {api.DelegationUnknown, true, 0, 1},
	} {
		var s api.Status
		m := Monitor{results: []result{{api.DNSDelegation{Zone: zone.Name, State: c.state}, c.used}}}
		for _, p := range m.Section(&s) {
			s.AddProblems(api.ProblemOf(p))
		}
		if len(s.Problems) != c.problems || len(s.Degraded) != c.degraded {
			t.Errorf("%+v: problems %q, degraded %q", c, s.Problems, s.Degraded)
		}
	}
}
