package ingress

import (
	"net/http"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"

	"causeway/lb/routing"
)

// Alias is a further name of a host.
type Alias struct {
	Name, Host string
	// Redirect sends the name's requests to the host, instead of serving them.
	Redirect bool
	// Ingress is the one that asks for it.
	Ingress routing.ID
}

// maxAliases and maxAliasBytes bound the copies that aliases make of an Ingress's
// rules. Another Ingress can ask for them, and must not push it over the row limit.
const (
	maxAliases    = 100
	maxAliasBytes = routing.MaxRow / 4
	// closedRuleBytes is about the size of a closed rule without its paths.
	closedRuleBytes = 400
)

// aliases reads server-alias and from-to-www-redirect.
func (t *translation) aliases(s *settings) (all []Alias) {
	names := t.get(nginx + "server-alias")
	www := t.flag(t.get(nginx+"from-to-www-redirect"), false, false)
	hosts := slices.DeleteFunc(slices.Clone(t.Hosts), func(host string) bool { return host == "" })
	if len(hosts) == 0 || s.canary != nil || s.passthrough {
		return nil
	}
	add := func(name, host string, redirect bool) {
		_, isHost := slices.BinarySearch(hosts, name)
		if !isHost && !slices.ContainsFunc(all, func(a Alias) bool { return a.Name == name }) {
			all = append(all, Alias{name, host, redirect, t.id})
		}
	}
	// ingress-nginx gives each host the aliases, and nginx uses the first server.
	for name := range strings.FieldsSeq(strings.ToLower(strings.ReplaceAll(names.value, ",", " "))) {
		if len(all) == maxAliases {
			t.warn(ReasonInvalid, "annotation %s has more than %d names. Add rules for the others",
				names.key, maxAliases)
			break
		}
		if len(validation.IsDNS1123Subdomain(strings.TrimPrefix(name, "*."))) == 0 {
			add(name, hosts[0], false)
		} else if len(t.Warnings) < maxAliases {
			t.warn(ReasonInvalid, "annotation %s lists %.100q, which is not served. Use a host name or *.SUFFIX",
				names.key, name)
		}
	}
	for _, host := range hosts {
		if bare, ok := strings.CutPrefix(host, "www."); www && ok {
			add(bare, host, true)
		} else if www && !strings.HasPrefix(host, "*") {
			add("www."+host, host, true)
		}
	}
	return all
}

// addAliases copies the rules and certificates of each host to its aliases.
func (m *merge) addAliases() {
	byHost := map[string][]routing.Rule{}
	for _, rule := range m.Rules {
		byHost[rule.Host] = append(byHost[rule.Host], rule)
	}
	budget := maxAliasBytes
	for _, a := range m.servedAliases() {
		cost := closedRuleBytes
		if !a.Redirect {
			cost += closedSize(byHost[a.Host])
		}
		fits := cost <= budget
		if fits {
			budget -= cost
		} else if a.Ingress.Namespace != m.id.Namespace {
			// Skipping it leaves the name to that namespace's own backends.
			m.warn(ReasonRule, "the Ingress has too many rules to serve each alias that other namespaces give "+a.Host)
			continue
		}
		m.shareCertificates(a)
		if a.Redirect {
			if a.Ingress == m.id {
				to := &routing.Redirect{Status: http.StatusPermanentRedirect, Hostname: a.Host}
				rule := routing.Rule{Name: "www", Host: a.Name, Filters: []routing.Filter{{Redirect: to}}}
				m.Rules = append(m.Rules, rule)
			}
			continue
		}
		if slices.Contains(m.TLSHosts, a.Host) && !slices.Contains(m.TLSHosts, a.Name) {
			m.TLSHosts = append(m.TLSHosts, a.Name)
		}
		if !fits {
			m.closeAlias(a)
			continue
		}
		for _, rule := range byHost[a.Host] {
			rule.Host = a.Name
			m.Rules = append(m.Rules, rule)
		}
	}
}

// servedAliases returns the aliases of the Ingress's hosts that nothing else uses,
// those from its own namespace first.
func (m *merge) servedAliases() []Alias {
	var own, foreign []Alias
	hosts := slices.Concat(m.Hosts, m.TLSHosts)
	slices.Sort(hosts)
	for _, host := range slices.Compact(hosts) {
		for _, s := range m.neighbors.Settings(host) {
			for _, a := range s.Aliases {
				switch winner, free := m.neighbors.Alias(a.Name); {
				case free && winner == a && a.Ingress.Namespace == m.id.Namespace:
					own = append(own, a)
				case free && winner == a:
					foreign = append(foreign, a)
				case a.Ingress == m.id && !a.Redirect && (!free || winner.Host != a.Host || winner.Redirect):
					m.warn(ReasonConflict, "the alias "+a.Name+" is ignored, because another Ingress serves that name")
				}
			}
		}
	}
	return append(own, foreign...)
}

func (m *merge) shareCertificates(a Alias) {
	_, parent, _ := strings.Cut(a.Host, ".")
	for _, c := range m.Certificates[:m.ownCertificates] {
		covers := slices.Contains(c.Hosts, a.Host) || slices.Contains(c.Hosts, "*."+parent)
		if covers && !slices.Contains(c.Hosts, a.Name) {
			shared := routing.HostCertificate{Hosts: []string{a.Name}, Certificate: c.Certificate}
			m.Certificates = append(m.Certificates, shared)
		}
	}
}

// closeAlias outranks the other Ingresses' prefixes, which would otherwise serve
// this one's paths without its access controls.
func (m *merge) closeAlias(a Alias) {
	m.warn(ReasonClosed, "the Ingress has too many rules to copy them to each alias of "+a.Host+". Requests for some "+
		"aliases get 503 until it is split")
	m.Rules = append(m.Rules, routing.Rule{
		Name: "alias", Host: a.Name, Matches: []routing.Match{{Path: ".*", PathType: routing.Regex}},
		Closed: &routing.Closed{Status: http.StatusServiceUnavailable, Reason: "the Ingress is too large", Guards: true},
	})
}

func closedSize(rules []routing.Rule) (bytes int) {
	for _, rule := range rules {
		bytes += closedRuleBytes
		for _, match := range rule.Matches {
			bytes += len(match.Path)
		}
	}
	return bytes
}
