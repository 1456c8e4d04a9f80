package policy

import (
	"bytes"
	"slices"
)

// Names often share an address, as behind a CDN, and the datapath then matches
// the rules of all that the pod has resolved. So that a lookup does not change
// what applies to another name, the proxy tells them apart by SNI or Host.

// grant is an allow rule that matches a connection.
type grant struct {
	// l7 is nil for a rule without L7 restrictions.
	l7 *L7
	// names are the FQDN patterns by which the rule matches. They are nil if it
	// matches by address or identity, and so for every name.
	names []Pattern
}

// sharing holds the allow rules of a connection that is subject to L7 rules.
type sharing struct {
	grants []grant
	tcp    bool
}

// ambiguous reports whether the rules depend on the name that the client uses.
func (s *sharing) ambiguous() bool {
	var first Pattern
	for _, g := range s.grants {
		for _, name := range g.names {
			if g.l7 == nil || (first != "" && name != first) {
				return true
			}
			first = name
		}
	}
	return false
}

// passing returns the index of a rule that allows the content without inspection, or -1.
func (s *sharing) passing(content *Said) int {
	name := content.name()
	// A stream of another protocol names no server. It passes unless a lenient
	// server could take it for a request that an HTTP rule restricts.
	unnamed := content.Query != "" || (s.tcp && content.opaque() && !slices.ContainsFunc(s.grants, grant.restrictsPlaintext))
	return slices.IndexFunc(s.grants, func(g grant) bool {
		return g.l7 == nil && (unnamed || anyMatches(g.names, name))
	})
}

func (g grant) restrictsPlaintext() bool {
	return g.l7 != nil && (len(g.l7.HTTP) > 0 || (g.l7.Inspection != nil && !g.l7.Inspection.Terminates()))
}

// restricting returns the L7 rules for the content, and their indexes. A name that
// has rules of its own does not get those of other names.
func (s *sharing) restricting(content *Said) (rules []*L7, indexes []int) {
	name := content.name()
	own := slices.ContainsFunc(s.grants, func(g grant) bool { return anyMatches(g.names, name) })
	for i, g := range s.grants {
		if g.l7 != nil && (!own || g.names == nil || anyMatches(g.names, name)) {
			rules = append(rules, g.l7)
			indexes = append(indexes, i)
		}
	}
	return rules, indexes
}

// name returns the SNI, or the Host of a plaintext request. It may be empty.
func (s *Said) name() string {
	if s.Request == nil || s.Stage != Untouched {
		return s.ServerName
	}
	return HostName(s.Request)
}

// opaque reports whether the connection is neither TLS nor HTTP.
func (s *Said) opaque() bool {
	return s.Request == nil && s.ServerName == "" && s.Stage == Untouched && !s.TLS
}

// HostName returns a request's Host in lower case and without the port. It is
// empty if what follows the name is not a port.
func HostName(r Request) string {
	host, port, _ := bytes.Cut(r.Host(), []byte(":"))
	if len(bytes.Trim(port, "0123456789")) > 0 {
		return ""
	}
	return canonical(string(host))
}

// For returns the decision for the server name in the content.
func (p *Permit) For(content *Said) Permit {
	if p.shared == nil {
		return *p
	}
	one := Permit{Allowed: p.Allowed, DNS: p.DNS}
	if p.shared.passing(content) < 0 {
		one.Only, _ = p.shared.restricting(content)
	}
	return one
}
