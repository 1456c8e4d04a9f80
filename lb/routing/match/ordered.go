package match

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
)

// virtualHosts holds an Ordered route's entries by domain, in the route's order.
type virtualHosts struct {
	byDomain map[string][]*Entry
	// wildcards lists the domains with a "*" in Envoy's search order: suffixes,
	// prefixes, and "*" itself. The longest of each comes first.
	wildcards []string
}

var anyDomain = []string{"*"}

func newVirtualHosts(entries []*Entry) *virtualHosts {
	v := &virtualHosts{byDomain: map[string][]*Entry{}}
	for _, e := range entries {
		domains := e.Rule.Domains
		if len(domains) == 0 {
			domains = anyDomain
		}
		for _, domain := range domains {
			if v.byDomain[domain] == nil && strings.Contains(domain, "*") {
				v.wildcards = append(v.wildcards, domain)
			}
			v.byDomain[domain] = append(v.byDomain[domain], e)
		}
	}

	class := func(domain string) int {
		switch {
		case domain == "*":
			return 2
		case domain[0] == '*':
			return 0
		}
		return 1
	}
	slices.SortFunc(v.wildcards, func(a, b string) int {
		return cmp.Or(cmp.Compare(class(a), class(b)), cmp.Compare(len(b), len(a)))
	})
	return v
}

// find returns the first match in the request's virtual host. It never tries a
// less specific one.
func (v *virtualHosts) find(r *Request) Result {
	for _, e := range v.entriesFor(r.Authority) {
		if e.selects(r) {
			return Result{Entry: e}
		}
	}
	return Result{}
}

// entriesFor compares the whole Host header, port included.
func (v *virtualHosts) entriesFor(authority []byte) []*Entry {
	if bytes.ContainsFunc(authority, func(c rune) bool { return 'A' <= c && c <= 'Z' }) {
		authority = bytes.ToLower(authority)
	}
	if entries := v.byDomain[string(authority)]; entries != nil {
		return entries
	}
	for _, domain := range v.wildcards {
		if coversDomain(domain, authority) {
			return v.byDomain[domain]
		}
	}
	return nil
}

// coversDomain reports whether a wildcard matches. Unless it is alone, the "*"
// stands for at least one byte.
func coversDomain(domain string, authority []byte) bool {
	fixed := len(domain) - 1
	switch {
	case domain == "*":
		return true
	case len(authority) <= fixed:
		return false
	case domain[0] == '*':
		return string(authority[len(authority)-fixed:]) == domain[1:]
	}
	return domain[fixed] == '*' && string(authority[:fixed]) == domain[:fixed]
}
