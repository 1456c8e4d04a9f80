package clustersetdns

import (
	"cmp"
	"encoding/hex"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"
)

// Name is a name that resolves to an address.
type Name struct {
	Namespace, Service string
	// Endpoint is nil for a ServiceImport's own IP.
	Endpoint *Endpoint
	// Domain is the cluster's domain for a name in cluster DNS, and empty for one in Zone.
	Domain string
}

func (n Name) String() string {
	service := n.Service + "." + n.Namespace + ".svc." + dns.Fqdn(cmp.Or(n.Domain, Zone))
	switch {
	case n.Endpoint == nil:
		return service
	case n.Domain == "":
		return n.Endpoint.host() + "." + n.Endpoint.Cluster + "." + service
	}
	return n.Endpoint.host() + "." + service
}

// rank puts the names first that a pod has without an export, because getnameinfo
// returns only one.
func (n Name) rank() (rank int) {
	if n.Domain == "" {
		rank = 2
	}
	if n.Endpoint == nil || n.Endpoint.Hostname == "" {
		rank++
	}
	return rank
}

// pointers returns the answer to a reverse lookup, or nil if that is for cluster DNS.
func pointers(imports Imports, q dns.Question) (answer []dns.RR) {
	if q.Qtype != dns.TypePTR || q.Qclass != dns.ClassINET {
		return nil
	}
	names := imports.Names(reversed(q.Name))
	slices.SortFunc(names, func(a, b Name) int {
		return cmp.Or(cmp.Compare(a.rank(), b.rank()), cmp.Compare(a.String(), b.String()))
	})
	for _, n := range names {
		if _, ok := dns.IsDomainName(n.String()); ok { // It may be too long.
			answer = append(answer, &dns.PTR{Hdr: header(q.Name, dns.TypePTR), Ptr: n.String()})
		}
	}
	return dns.Dedup(answer, nil)
}

// reversed returns the address of a name under arpa, or the zero value.
func reversed(name string) (ip netip.Addr) {
	labels := dns.SplitDomainName(name)
	slices.Reverse(labels)
	switch len(labels) {
	case 2 + 4:
		ip, _ = netip.ParseAddr(strings.Join(labels[2:], "."))
	case 2 + 32:
		raw, _ := hex.DecodeString(strings.Join(labels[2:], ""))
		ip, _ = netip.AddrFromSlice(raw)
	}
	if canonical, _ := dns.ReverseAddr(ip.String()); !strings.EqualFold(name, canonical) {
		return netip.Addr{}
	}
	return ip
}
