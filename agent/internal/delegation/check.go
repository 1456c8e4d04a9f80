// Package delegation checks that the parent of a global DNS zone delegates it to
// the clusters' servers. It only sends DNS queries, and reports only what their
// responses show.
package delegation

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/miekg/dns"

	"causeway/lb/globaldns"
	"causeway/observe/api"
)

// Limits on the queries that a parent's response can cause.
const maxServers, maxAddresses, maxParentAddresses = 32, 16, 4

// checker sends the queries of a check.
type checker struct {
	resolvers []netip.AddrPort
	exchange  func(context.Context, *dns.Msg, netip.AddrPort) (*dns.Msg, error)
	state     api.GlobalDNS
}

// server is the target of an NS record at the parent.
type server struct {
	name      string
	addresses []netip.Addr
	// unresolved is why addresses may be incomplete.
	unresolved error
	// probes has a result for each address.
	probes []probe
}

// probe is the result of asking an address for the zone's NS records and a name.
type probe struct {
	// ours is set if a cluster's server responded, and silent if none did.
	ours, silent bool
	// finding is empty if it is ours and has the name.
	finding string
}

func (c checker) check(ctx context.Context, zone api.DNSZone) api.DNSDelegation {
	out := api.DNSDelegation{Zone: zone.Name, State: api.DelegationUnknown}
	parent, names, err := c.findParent(ctx, zone.Name)
	var referral *dns.Msg
	if err == nil {
		out.Parent = parent
		referral, out.ParentServer, err = c.askParent(ctx, zone.Name, names)
	}
	if err != nil {
		out.Findings = []string{err.Error()}
		return out
	}
	listed := nameServers(zone.Name, referral)
	if len(listed) == 0 {
		out.State = api.DelegationBroken
		out.Findings = []string{fmt.Sprintf("%s, a server of %s, has no NS records for it", out.ParentServer, parent)}
		return out
	}
	servers := make([]server, min(len(listed), maxServers))
	var tasks sync.WaitGroup
	for i := range servers {
		tasks.Go(func() { servers[i] = c.inspect(ctx, zone, listed[i], referral) })
	}
	tasks.Wait()
	out.State, out.Findings = c.evaluate(zone, servers)
	return out
}

// findParent returns the closest zone above a name, and its servers' names. It
// does not query the name itself, which a resolver would ask the clusters for.
func (c checker) findParent(ctx context.Context, name string) (parent string, servers []string, err error) {
	for name != "" {
		_, name, _ = strings.Cut(name, ".")
		response, err := c.resolve(ctx, name, dns.TypeNS)
		if err != nil {
			return "", nil, err
		}
		servers = nameServers(name, response)
		if len(servers) > 0 {
			return cmp.Or(name, "."), servers, nil
		}
	}
	return "", nil, fmt.Errorf("the resolvers %v return no NS records for any zone above it", c.resolvers)
}

// askParent returns the first conclusive response from one of the parent's servers.
func (c checker) askParent(ctx context.Context, zone string, names []string) (*dns.Msg, string, error) {
	var failures []string
	for _, name := range names {
		if len(failures) >= maxParentAddresses {
			break
		}
		addresses, err := c.lookUp(ctx, name)
		if len(addresses) == 0 {
			failures = append(failures, cmp.Or(err, fmt.Errorf("%s has no address", name)).Error())
			continue
		}
		// One address per family, because the node may have only one of them.
		for _, a := range slices.CompactFunc(addresses, func(a, b netip.Addr) bool { return a.Is4() == b.Is4() }) {
			at := fmt.Sprintf("%s (%s)", name, a)
			switch response, err := c.ask(ctx, a, zone); {
			case err != nil:
				failures = append(failures, fmt.Sprintf("%s: %v", at, err))
			case conclusive(response) && (response.Authoritative || len(nameServers(zone, response)) > 0):
				return response, at, nil
			default:
				failures = append(failures, at+" responds with "+describe(response))
			}
		}
	}
	return nil, "", fmt.Errorf("no server of the parent zone answered: %s", strings.Join(failures, "; "))
}

// inspect finds a server's addresses as a resolver would, and queries each.
func (c checker) inspect(ctx context.Context, zone api.DNSZone, name string, referral *dns.Msg) server {
	s := server{name: name}
	if dns.IsSubDomain(dns.Fqdn(zone.Name), dns.Fqdn(name)) {
		s.addresses = addressesIn(referral.Extra, name)
	} else {
		s.addresses, s.unresolved = c.lookUp(ctx, name)
	}
	s.addresses = s.addresses[:min(len(s.addresses), maxAddresses)]
	s.probes = make([]probe, len(s.addresses))
	host := c.sampleHost(zone, name)
	var tasks sync.WaitGroup
	for i, a := range s.addresses {
		tasks.Go(func() {
			at := fmt.Sprintf("%s (%s)", name, a)
			p := &s.probes[i]
			*p = c.probe(ctx, zone, at, a)
			if p.ours && host != "" {
				p.finding = c.probeHost(ctx, host, at, a)
			}
		})
	}
	tasks.Wait()
	return s
}

// sampleHost returns a name that this cluster serves in a zone, or "". It prefers one
// that the server's cluster is not known to declare.
func (c checker) sampleHost(zone api.DNSZone, server string) (host string) {
	cluster := clusterOf(slices.Concat(zone.Servers, zone.Omitted), server)
	answers := func(d api.DNSCluster) bool { return d.Share > 0 }
	for _, n := range c.state.Names {
		inSubzone := func(z api.DNSZone) bool { return len(z.Name) > len(zone.Name) && globaldns.Within(n.Name, z.Name) }
		if !globaldns.Within(n.Name, zone.Name) || slices.ContainsFunc(c.state.Zones, inSubzone) ||
			!slices.ContainsFunc(n.Clusters, answers) {
			continue
		}
		if !slices.ContainsFunc(n.Clusters, func(d api.DNSCluster) bool { return d.Cluster == cluster }) {
			return n.Name
		}
		host = cmp.Or(host, n.Name)
	}
	return host
}

// clusterOf returns the cluster of the server with a name, or "".
func clusterOf(servers []api.DNSServer, name string) string {
	if i := slices.IndexFunc(servers, func(s api.DNSServer) bool { return s.Name == name }); i >= 0 {
		return servers[i].Cluster
	}
	return ""
}

// probeHost returns a finding unless a server has a name.
func (c checker) probeHost(ctx context.Context, host, at string, a netip.Addr) string {
	switch response, err := c.exchange(ctx, newQuery(host, dns.TypeA, false), netip.AddrPortFrom(a, 53)); {
	case err != nil:
		return fmt.Sprintf("this node gets no response for %s from %s: %v", host, at, err)
	case response.Rcode != dns.RcodeSuccess:
		return fmt.Sprintf("%s responds to %s with %s: declare the name in that cluster or, if it was rebuilt, "+
			"restore its backup", at, host, describe(response))
	}
	return ""
}

func (c checker) probe(ctx context.Context, zone api.DNSZone, at string, a netip.Addr) probe {
	response, err := c.ask(ctx, a, zone.Name)
	if err == nil && response.Rcode == dns.RcodeServerFailure { // as from a cluster without names and peers
		response, err = c.exchange(ctx, newQuery(zone.Name, dns.TypeSOA, false), netip.AddrPortFrom(a, 53))
	}
	switch {
	case err != nil:
		return probe{silent: true, finding: fmt.Sprintf("this node gets no response from %s: %v", at, err)}
	case !response.Authoritative || response.Rcode != dns.RcodeSuccess:
		return probe{finding: fmt.Sprintf("%s does not serve the zone: it responds with %s", at, describe(response))}
	}
	named := nameServers(zone.Name, response)
	for _, rr := range response.Answer {
		if soa, ok := rr.(*dns.SOA); ok {
			named = append(named, canonical(soa.Ns))
		}
	}
	isNamed := func(s api.DNSServer) bool { return slices.Contains(named, s.Name) }
	if slices.ContainsFunc(slices.Concat(zone.Servers, zone.Omitted), isNamed) || belongs(zone, a) {
		return probe{ours: true}
	}
	return probe{finding: fmt.Sprintf("%s serves another version of the zone, with the NS records %v", at, named)}
}

// belongs reports whether an address is that of a cluster's server.
func belongs(zone api.DNSZone, a netip.Addr) bool {
	return slices.ContainsFunc(zone.Servers, func(s api.DNSServer) bool { return slices.Contains(s.Addresses, a) })
}

// evaluate compares the parent's servers with the clusters'. Silence does not
// prove a delegation broken: many nodes cannot reach their own public address.
func (c checker) evaluate(zone api.DNSZone, listed []server) (state string, findings []string) {
	for _, want := range zone.Servers {
		i := slices.IndexFunc(listed, func(s server) bool { return s.name == want.Name })
		if i < 0 {
			findings = append(findings, fmt.Sprintf("the parent lacks the NS record %s of cluster %s",
				want.Name, want.Cluster))
			continue
		}
		wanted := slices.SortedFunc(slices.Values(want.Addresses), netip.Addr.Compare)
		if has := listed[i].addresses; len(wanted) > 0 && len(has) > 0 && !slices.Equal(has, wanted) {
			findings = append(findings, fmt.Sprintf("the parent's glue for %s is %v, but cluster %s has %v",
				want.Name, has, want.Cluster, wanted))
		}
	}
	mayWork := false
	for _, s := range listed {
		known := slices.ContainsFunc(zone.Servers, func(want api.DNSServer) bool { return want.Name == s.name })
		if !known {
			findings = append(findings, c.unexpected(zone, s.name))
		}
		switch {
		case len(s.addresses) > 0:
		case s.unresolved != nil:
			findings = append(findings, s.unresolved.Error())
			mayWork = true
		default:
			findings = append(findings, fmt.Sprintf("%s has no A or AAAA record: add it, or its glue", s.name))
		}
		for i, p := range s.probes {
			// A load balancer's name has no known addresses to compare with.
			plausible := belongs(zone, s.addresses[i]) || (known && !dns.IsSubDomain(zone.Name+".", s.name+"."))
			mayWork = mayWork || p.ours || (p.silent && plausible)
			if p.finding != "" {
				findings = append(findings, p.finding)
			}
		}
	}
	switch {
	case len(findings) == 0:
		return api.DelegationOK, nil
	case mayWork:
		return api.DelegationImpaired, findings
	}
	return api.DelegationBroken, findings
}

// unexpected describes a server that the parent lists, and this cluster does not.
func (c checker) unexpected(zone api.DNSZone, server string) string {
	peer := clusterOf(zone.Omitted, server)
	if peer == "" {
		return fmt.Sprintf("the parent lists %s, which is no known cluster's server", server)
	}
	reason := "has an import scope"
	if len(c.state.NameServerPeers) > 0 {
		reason = "is not among the name server peers"
	}
	return fmt.Sprintf("this cluster's NS records omit %s, because %s %s, so resolvers may not fail over to it: "+
		"if you trust it with the whole zone, list it in --global-dns-peers (globalDNS.nameServerPeers)",
		server, peer, reason)
}
