package server

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"causeway/lb/globaldns"
)

const (
	// serverTTL is the TTL of NS records and their addresses, in seconds.
	serverTTL = 300
	// acmePrefix begins the name of a DNS-01 challenge (RFC 8555, 8.4).
	acmePrefix = "_acme-challenge."
)

// lookup is one question that is being answered, under the data's read lock.
type lookup struct {
	*data
	zone globaldns.Zone
	// name is the question's name in the form of the data's keys, and owner as it
	// was asked: resolvers randomize its case, and expect it back.
	name, owner string
	qtype       uint16
	reply       *dns.Msg
}

// answer fills in the reply, and returns the cluster that it selected, if any.
func (d *data) answer(q dns.Question, reply *dns.Msg) (cluster string) {
	d.mu.RLock()
	defer d.mu.RUnlock()
	name := keyOf(q.Name)
	zone, ours := globaldns.ZoneOf(name, d.zones)
	switch {
	case !d.fed:
		reply.Rcode = dns.RcodeServerFailure
		return ""
	case !ours, q.Qclass != dns.ClassINET, q.Qtype == dns.TypeAXFR, q.Qtype == dns.TypeIXFR:
		reply.Rcode = dns.RcodeRefused
		return ""
	}
	l := lookup{
		data: d, zone: d.settings.Zones[slices.Index(d.zones, zone)], name: name, owner: q.Name, qtype: q.Qtype,
		reply: reply,
	}
	cluster, exists := l.run()
	if l.othersMayKnow(exists) {
		reply.Rcode = dns.RcodeServerFailure
		reply.Answer = nil
		reply.Extra = nil
		return ""
	}
	reply.Authoritative = true
	if !exists {
		reply.Rcode = dns.RcodeNameError
	}
	if len(reply.Answer) == 0 {
		reply.Ns = []dns.RR{l.soa(dns.Fqdn(zone))}
	}
	return cluster
}

// othersMayKnow reports whether the reply would deny what another cluster's server
// may have. Resolvers cache a denial, but try the next server after SERVFAIL.
//
// That covers a cluster without any name in the zone, a name that only peers declare or that has no
// address yet, and an unknown name below ns.ZONE. An empty cluster's first names wait up to 15 s
// for its peers, and a rebooted Kubernetes node waits for etcd.
func (l *lookup) othersMayKnow(exists bool) bool {
	zone := l.zone.Name
	empty := l.below[zone] == 0 && l.records[zone] == nil // as in a cluster that is being rebuilt
	switch {
	case l.name == zone && l.qtype == dns.TypeNS: // They replace the parent's in a cache.
		return len(l.zone.Servers) == 0 || (empty && len(l.zone.Servers) == 1)
	case len(l.reply.Answer) > 0:
		return false
	case globaldns.Within(l.name, globaldns.ServersDomain(zone)): // The parent may list more servers.
		return !exists
	case empty:
		return true
	}
	if r := l.find(l.name, zone); r != nil {
		return len(r.Candidates) == 0 && l.below[l.name] == 0
	}
	host := strings.TrimPrefix(l.name, acmePrefix)
	where := l.elsewhere[host]
	for parent := range ancestors(host) {
		where = max(where, l.elsewhere["*."+parent])
	}
	if exists { // A failure would also affect the names below it.
		return where == globaldns.AtNameServer
	}
	return where != 0 || l.elsewhereBelow[host] > 0
}

// keyOf returns a name in lower case, with dots only between its labels.
func keyOf(name string) string {
	name = strings.ToLower(name)
	if !strings.Contains(name, `\`) {
		return strings.TrimSuffix(name, ".")
	}
	labels := dns.SplitDomainName(name)
	for i, label := range labels {
		labels[i] = strings.ReplaceAll(label, ".", "046")
	}
	return strings.Join(labels, ".")
}

// run adds the answer section. A name without records of its own exists if any
// are below it, or else resolvers that minimize queries would stop there (RFC 8020).
func (l *lookup) run() (cluster string, exists bool) {
	if l.name == l.zone.Name && l.apex() {
		return "", true
	}
	if target := l.challengeTarget(); target != "" {
		l.addCNAME(target)
		return "", true
	}
	exists = l.name == l.zone.Name || l.below[l.name] > 0
	for _, server := range l.zone.Servers {
		if len(server.Addresses) > 0 && server.Name == l.name {
			l.reply.Answer = addressRecords(l.owner, serverTTL, server.Addresses, l.qtype)
			return "", true
		}
		exists = exists || (len(server.Addresses) > 0 && globaldns.Within(server.Name, l.name))
	}
	if r := l.find(l.name, l.zone.Name); r != nil {
		return l.host(r), true
	}
	return "", exists || slices.ContainsFunc(l.zones, func(z string) bool { return globaldns.Within(z, l.name) })
}

// apex answers for the types that only a zone's own name has.
func (l *lookup) apex() bool {
	switch l.qtype {
	case dns.TypeSOA, dns.TypeANY: // One set is enough for ANY (RFC 8482, 4.1).
		l.reply.Answer = []dns.RR{l.soa(l.owner)}
	case dns.TypeNS:
		for _, server := range l.zone.Servers {
			name := dns.Fqdn(server.Name)
			l.reply.Answer = append(l.reply.Answer, &dns.NS{Hdr: header(l.owner, dns.TypeNS, serverTTL), Ns: name})
			l.reply.Extra = append(l.reply.Extra, addressRecords(name, serverTTL, server.Addresses, dns.TypeANY)...)
		}
	default:
		return false
	}
	return true
}

// soa returns the zone's SOA. Its minimum is the TTL of negative responses (RFC
// 2308). The serial and the other timers matter only to zone transfers, which are
// refused.
func (l *lookup) soa(owner string) dns.RR {
	primary := globaldns.ServerName(l.settings.Self, l.zone.Name)
	if len(l.zone.Servers) > 0 {
		primary = l.zone.Servers[0].Name
	}
	return &dns.SOA{
		Hdr: header(owner, dns.TypeSOA, l.settings.TTL), Ns: dns.Fqdn(primary), Mbox: "hostmaster." + l.zone.Name + ".",
		Serial: 1, Refresh: 7200, Retry: 1800, Expire: 1209600, Minttl: l.settings.TTL,
	}
}

// challengeTarget returns the target of the name's ACME CNAME, or "". A wildcard
// certificate's challenge is at the name above the asterisk.
func (l *lookup) challengeTarget() string {
	host, ok := strings.CutPrefix(l.name, acmePrefix)
	if !ok || l.settings.ACMEDomain == "" || (l.find(host, l.zone.Name) == nil && l.records["*."+host] == nil) {
		return ""
	}
	target := host + "." + l.settings.ACMEDomain
	if globaldns.CheckDomain(target) != nil {
		return ""
	}
	return target
}

// host answers from a record.
func (l *lookup) host(r *record) (cluster string) {
	if l.qtype != dns.TypeA && l.qtype != dns.TypeAAAA && l.qtype != dns.TypeANY {
		// A cached CNAME applies to every type, so it must not be the response to
		// another type while some clients are meant to get addresses.
		choices := globaldns.Choose(r.Candidates, r.Split, l.health())
		if slices.ContainsFunc(choices, func(c globaldns.Choice) bool { return c.Weight > 0 && len(c.Addresses) > 0 }) {
			return ""
		}
	}
	ipv6 := l.qtype == dns.TypeAAAA
	a := r.Answer(ipv6, l.health(), r.draw(ipv6))
	if a.CNAME != "" {
		l.addCNAME(a.CNAME)
	} else {
		l.reply.Answer = addressRecords(l.owner, l.settings.TTL, a.Addresses, l.qtype)
	}
	return a.Cluster
}

func (l *lookup) addCNAME(target string) {
	l.reply.Answer = []dns.RR{&dns.CNAME{Hdr: header(l.owner, dns.TypeCNAME, l.settings.TTL), Target: dns.Fqdn(target)}}
}

// addressRecords returns the A and AAAA records that match qtype.
func addressRecords(owner string, ttl uint32, addresses []netip.Addr, qtype uint16) (records []dns.RR) {
	for _, a := range addresses {
		if a.Is4() && (qtype == dns.TypeA || qtype == dns.TypeANY) {
			records = append(records, &dns.A{Hdr: header(owner, dns.TypeA, ttl), A: a.AsSlice()})
		} else if a.Is6() && (qtype == dns.TypeAAAA || qtype == dns.TypeANY) {
			records = append(records, &dns.AAAA{Hdr: header(owner, dns.TypeAAAA, ttl), AAAA: a.AsSlice()})
		}
	}
	return records
}

func header(owner string, rrtype uint16, ttl uint32) dns.RR_Header {
	return dns.RR_Header{Name: owner, Rrtype: rrtype, Class: dns.ClassINET, Ttl: ttl}
}
