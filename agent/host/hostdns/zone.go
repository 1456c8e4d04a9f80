package hostdns

import (
	"encoding/json"
	"io"
	"net/netip"
	"sync"

	"github.com/miekg/dns"

	"causeway/k8s/clustersetdns"
	"causeway/lb"
)

// zone holds the server's records.
type zone struct {
	mu sync.RWMutex
	// records is by namespace and name, and nil until the first update.
	records map[string]map[string]record
}

// follow applies an agent's updates until the connection ends.
func (z *zone) follow(conn io.Reader) {
	current := map[lb.Name]bool{}
	for in := json.NewDecoder(conn); ; {
		var u update
		if in.Decode(&u) != nil {
			return
		}
		z.apply(u, current)
	}
}

// apply tracks the names that a connection has sent in current.
func (z *zone) apply(u update, current map[lb.Name]bool) {
	z.mu.Lock()
	defer z.mu.Unlock()
	if z.records == nil {
		z.records = map[string]map[string]record{}
	}
	for _, r := range u.Records {
		if !r.exists() {
			z.remove(r.Name)
			delete(current, r.Name)
			continue
		}
		if z.records[r.Name.Namespace] == nil {
			z.records[r.Name.Namespace] = map[string]record{}
		}
		z.records[r.Name.Namespace][r.Name.Name] = r
		current[r.Name] = true
	}
	if !u.Prune {
		return
	}
	for _, namespace := range z.records {
		for _, r := range namespace {
			if !current[r.Name] {
				z.remove(r.Name)
			}
		}
	}
}

func (z *zone) remove(name lb.Name) {
	delete(z.records[name.Namespace], name.Name)
	if len(z.records[name.Namespace]) == 0 {
		delete(z.records, name.Namespace)
	}
}

// respond answers for a name in domain. Before the first update it responds with
// SERVFAIL, which clients retry and do not cache.
func (z *zone) respond(domain string, query *dns.Msg) *dns.Msg {
	z.mu.RLock()
	defer z.mu.RUnlock()
	if z.records == nil {
		return new(dns.Msg).SetRcode(query, dns.RcodeServerFailure)
	}
	return clustersetdns.RespondIn(domain, domainView{z.records, domain == clustersetdns.Zone}, query)
}

// domainView is the records as one of the two domains has them.
type domainView struct {
	records    map[string]map[string]record
	clusterset bool
}

// Service prefers the kind that the domain has on Kubernetes, and falls back to the
// other, so that a host's users need not know how a Service is shared.
func (v domainView) Service(namespace, name string) (clustersetdns.Service, bool) {
	plain, declared := v.records[namespace][name]
	imported, exported := v.records[namespace][lb.DerivedName(lb.Name{Namespace: namespace, Name: name}).Name]
	if exported && (v.clusterset || !declared) {
		return imported.Service, true
	}
	return plain.Service, declared && (plain.Global || !v.clusterset)
}

func (v domainView) HasNamespace(namespace string) bool { return len(v.records[namespace]) > 0 }

// Names leaves reverse lookups to the host's name servers.
func (domainView) Names(netip.Addr) []clustersetdns.Name { return nil }
