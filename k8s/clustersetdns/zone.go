// Package clustersetdns is an authoritative DNS server for clusterset.local, as
// the Multi-Cluster Services API specifies it (KEP-1645, DNS schema 1.0.0).
// Cluster DNS forwards the zone to it. It also answers reverse lookups for the zone's
// addresses, and refuses all other names. Hosts without Kubernetes run it too, for
// their cluster domain as well.
//
// This package is not a stable API.
package clustersetdns

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"
)

// Zone is the zone's name.
const Zone = "clusterset.local."

const (
	schemaVersion = "1.0.0"
	// ttl is in seconds, and also applies to missing names. It is CoreDNS's for
	// Services.
	ttl = 5
)

// Imports holds a cluster's ServiceImports.
type Imports interface {
	Service(namespace, name string) (Service, bool)
	// HasNamespace reports whether a namespace has any.
	HasNamespace(namespace string) bool
	// Names returns all names of a ServiceImport's IP or endpoint, including those in
	// cluster DNS. It returns none for other addresses.
	Names(ip netip.Addr) []Name
}

// Service is a ServiceImport.
type Service struct {
	// IPs and Ports are empty if it is headless.
	IPs   []netip.Addr
	Ports []Port
	// Endpoints are a headless Service's ready endpoints in all clusters.
	Endpoints []Endpoint
}

// Port is a port of a Service or an endpoint.
type Port struct {
	Name, Protocol string
	Number         uint16
}

// Endpoint is one address of a pod.
type Endpoint struct {
	// Hostname may be empty.
	Hostname, Cluster string
	// IP is an alias IP if the pod's cluster has an alias CIDR.
	IP    netip.Addr
	Ports []Port
}

// host returns the endpoint's label, which without a hostname is made of its IP.
func (e Endpoint) host() string {
	if e.Hostname != "" {
		return e.Hostname
	}
	name := strings.NewReplacer(".", "-", ":", "-").Replace(e.IP.String())
	if strings.HasSuffix(name, "-") {
		name += "0"
	}
	return strings.TrimLeft(name, "-")
}

// Respond returns the response to a query, before any truncation.
//
// It follows version 1.0.0 of the MCS DNS specification, from ServiceImports and EndpointSlices
// alone. Names that are not imported, and headless Services without a ready pod, get NXDOMAIN.
func Respond(imports Imports, query *dns.Msg) *dns.Msg { return RespondIn(Zone, imports, query) }

// RespondIn is Respond for any zone. Outside [Zone], an endpoint's name may omit its
// cluster, as in cluster DNS.
func RespondIn(zone string, imports Imports, query *dns.Msg) *dns.Msg {
	m := new(dns.Msg)
	switch {
	case query.Opcode != dns.OpcodeQuery:
		return m.SetRcode(query, dns.RcodeNotImplemented)
	case len(query.Question) != 1:
		return m.SetRcode(query, dns.RcodeFormatError)
	}
	q := query.Question[0]
	m.Answer = pointers(imports, q)
	if len(m.Answer) > 0 {
		m.SetReply(query).Authoritative = true
		return m
	}
	if !dns.IsSubDomain(zone, q.Name) || q.Qclass != dns.ClassINET || q.Qtype == dns.TypeAXFR || q.Qtype == dns.TypeIXFR {
		return m.SetRcode(query, dns.RcodeRefused)
	}
	m.SetReply(query).Authoritative = true
	labels := dns.SplitDomainName(strings.ToLower(q.Name))
	r := records{Question: q, zone: zone}
	if !r.find(imports, labels[:len(labels)-dns.CountLabel(zone)]) {
		m.Rcode = dns.RcodeNameError
	}
	m.Answer = dns.Dedup(r.answer, nil)
	if len(m.Answer) == 0 {
		m.Ns = []dns.RR{soa(zone)}
	}
	// Many clients use only the first address.
	rand.Shuffle(len(m.Answer), func(i, j int) { m.Answer[i], m.Answer[j] = m.Answer[j], m.Answer[i] })
	return m
}

// records collects the answer to a question.
type records struct {
	dns.Question
	zone   string
	answer []dns.RR
}

func (r *records) add(rr dns.RR) {
	if r.Qtype == rr.Header().Rrtype || r.Qtype == dns.TypeANY {
		r.answer = append(r.answer, rr)
	}
}

func header(name string, rrtype uint16) dns.RR_Header {
	return dns.RR_Header{Name: name, Rrtype: rrtype, Class: dns.ClassINET, Ttl: ttl}
}

func soa(name string) dns.RR {
	return &dns.SOA{Hdr: header(name, dns.TypeSOA), Ns: "ns." + Zone, Mbox: "hostmaster." + Zone, Serial: 1, Refresh: 7200, Retry: 1800, Expire: 86400, Minttl: ttl}
}

// find adds the records of a name, given by its labels below the zone, and
// reports whether the name exists. One that only has names below it does:
// resolvers take NXDOMAIN to cover those too (RFC 8020).
func (r *records) find(imports Imports, labels []string) bool {
	n := len(labels)
	switch {
	case n == 0:
		r.add(soa(r.Name))
		return true
	case n == 1 && labels[0] == "dns-version":
		r.add(&dns.TXT{Hdr: header(r.Name, dns.TypeTXT), Txt: []string{schemaVersion}})
		return true
	case labels[n-1] != "svc" || n > 5:
		return false
	case n == 1:
		return true
	case n == 2:
		return imports.HasNamespace(labels[0])
	}
	s, ok := imports.Service(labels[n-2], labels[n-3])
	if !ok || len(s.IPs)+len(s.Endpoints) == 0 {
		return false
	}
	name := strings.Join(labels[n-3:], ".") + "." + r.zone
	below := labels[:n-3]
	switch {
	case len(below) == 0:
		r.addIPs(s.IPs...)
		for _, e := range s.Endpoints {
			r.addIPs(e.IP)
		}
		if r.Qtype == dns.TypeSRV { // not in the specification, but CoreDNS has it
			r.addPorts(s, name, func(Port) bool { return true })
		}
		return true
	case strings.HasPrefix(below[len(below)-1], "_"):
		return r.findPort(s, name, below)
	}
	return r.findHost(s, below)
}

func (r *records) addIPs(ips ...netip.Addr) {
	for _, ip := range ips {
		if ip.Is4() {
			r.add(&dns.A{Hdr: header(r.Name, dns.TypeA), A: ip.AsSlice()})
		} else {
			r.add(&dns.AAAA{Hdr: header(r.Name, dns.TypeAAAA), AAAA: ip.AsSlice()})
		}
	}
}

// findHost handles HOSTNAME.CLUSTER, and CLUSTER, which has no records.
func (r *records) findHost(s Service, labels []string) (found bool) {
	for _, e := range s.Endpoints {
		switch {
		case r.zone != Zone && len(labels) == 1 && e.host() == labels[0]:
			r.addIPs(e.IP)
			found = true
		case e.Cluster != labels[len(labels)-1]:
		case len(labels) == 1:
			found = true
		case e.host() == labels[0]:
			r.addIPs(e.IP)
			found = true
		}
	}
	return found
}

// findPort handles _PORT._PROTOCOL, and _PROTOCOL, which has no records.
func (r *records) findPort(s Service, name string, labels []string) bool {
	match := func(p Port) bool {
		return p.Name != "" && "_"+strings.ToLower(p.Protocol) == labels[len(labels)-1] && (len(labels) == 1 || "_"+p.Name == labels[0])
	}
	if len(labels) == 2 {
		r.addPorts(s, name, match)
	}
	return slices.ContainsFunc(s.Ports, match) || slices.ContainsFunc(s.Endpoints, func(e Endpoint) bool { return slices.ContainsFunc(e.Ports, match) })
}

func (r *records) addPorts(s Service, name string, match func(Port) bool) {
	add := func(target string, ports []Port) {
		if _, ok := dns.IsDomainName(target); !ok { // too long
			return
		}
		for _, p := range ports {
			if match(p) {
				r.add(&dns.SRV{Hdr: header(r.Name, dns.TypeSRV), Weight: 1, Port: p.Number, Target: target})
			}
		}
	}
	add(name, s.Ports)
	for _, e := range s.Endpoints {
		add(e.host()+"."+e.Cluster+"."+name, e.Ports)
	}
}
