package dns

import (
	"errors"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"causeway/policy"
)

// rejection returns the response to a denied query for name.
//
// A resolver tries a name with each search domain of resolv.conf first, and
// only NXDOMAIN makes all of them go on to the next: after REFUSED, musl times
// out and gives up, and glibc skips the remaining domains. The response has no
// SOA record, so it is not cached (RFC 2308, section 5).
func rejection(v queryPolicy, query *dns.Msg, name string) []byte {
	response := new(dns.Msg).SetRcode(query, dns.RcodeRefused)
	if fromSearchList(v, name) {
		response.Rcode = dns.RcodeNameError
		response.RecursionAvailable = true
	}
	packed, _ := response.Pack() // Without a response the client times out.
	return packed
}

// isOverShare reports whether a pod has no room for more FQDN addresses. The agent's
// status reports that.
func isOverShare(err error) bool { return errors.As(err, new(interface{ OverShare() })) }

// overShareResponse replaces a response whose addresses could not be allowed, so
// that the client fails at once instead of timing out on dropped packets.
func overShareResponse(original *dns.Msg) []byte {
	response := new(dns.Msg).SetRcode(original, dns.RcodeServerFailure)
	response.RecursionAvailable = original.RecursionAvailable
	if opt := original.IsEdns0(); opt != nil {
		response.SetEdns0(opt.UDPSize(), opt.Do()).IsEdns0().Option = []dns.EDNS0{&dns.EDNS0_EDE{
			InfoCode:  dns.ExtendedErrorCodeOther,
			ExtraText: "the pod has used up its share of FQDN addresses",
		}}
	}
	packed, _ := response.Pack() // Without a response the client times out.
	return packed
}

// searchSuffixes end the search domains of Kubernetes, and those that pods
// inherit from nodes on AWS, Google Cloud and Azure.
var searchSuffixes = []string{".cluster.local.", ".internal.", ".internal.cloudapp.net."}

// fromSearchList reports whether name ends in a well-known search domain, or
// is an allowed name followed by any domain.
func fromSearchList(v queryPolicy, name string) bool {
	lower := strings.ToLower(name)
	if strings.Contains(lower, ".svc.") ||
		slices.ContainsFunc(searchSuffixes, func(s string) bool { return strings.HasSuffix(lower, s) }) {
		return true
	}
	for _, label := range dns.Split(name) {
		if label > 0 && v.Allows(&policy.Said{Query: name[:label]}) {
			return true
		}
	}
	return false
}
