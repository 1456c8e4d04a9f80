package workloads

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"causeway/identity/spiffe/svid"
	"causeway/internal/problem"
	"causeway/observe/api"
)

// A trust domain has one source. This cluster's comes from its authority. A peer's
// is CLUSTER.MESH unless this cluster's administrator declares another, so a peer
// cannot choose one. Foreign domains get what remains.

// foreignPrefix starts the key of a foreign domain in trustStore.bundles. No cluster's
// name does.
const foreignPrefix = "spiffe://"

// owners maps trust domains to the cluster or foreign key that may supply them.
type owners struct {
	mesh     string
	byDomain map[string]string
}

// claim gives a domain to owner, unless it is taken or reserved.
func (o owners) claim(domain, owner string) error {
	other, taken := o.byDomain[domain]
	if !taken {
		other, taken = svid.DefaultOwner(domain, o.mesh)
	}
	if taken && other != owner {
		return fmt.Errorf("trust domain %s belongs to cluster %s", domain, other)
	}
	o.byDomain[domain] = owner
	return nil
}

// checkOwnDomain rejects a domain that is another cluster's default.
func (s *trustStore) checkOwnDomain(domain string) error {
	if err := (owners{s.cfg.Mesh, map[string]string{}}).claim(domain, s.cfg.Cluster); err != nil {
		return fmt.Errorf("this is cluster %s, but the controller's %w", s.cfg.Cluster, err)
	}
	return nil
}

// peerDomain returns the only domain that a peer may supply. The caller must hold mu.
func (s *trustStore) peerDomain(cluster string) string {
	if domain, declared := s.peerDomains[cluster]; declared {
		return domain
	}
	return svid.TrustDomain(cluster, s.cfg.Mesh)
}

// applyFederation adopts the authority's federation, which is nil from an earlier
// release. The caller must hold mu.
func (s *trustStore) applyFederation(f *svid.Federation) {
	var problems []string
	if f != nil {
		problems = slices.Clone(f.Problems)
		if !f.Unknown {
			s.federation = *f
		}
	}
	o := owners{s.cfg.Mesh, map[string]string{s.domain: s.cfg.Cluster}}
	s.peerDomains = map[string]string{}
	for _, peer := range slices.Sorted(maps.Keys(s.federation.PeerDomains)) {
		domain := s.federation.PeerDomains[peer]
		if err := o.claim(domain, peer); err != nil {
			problems = append(problems, fmt.Sprintf("the declaration of peer %s is ignored: %v", peer, err))
		} else {
			s.peerDomains[peer] = domain
		}
	}
	foreign := s.acceptForeign(o)
	for _, d := range s.foreign {
		if d.Error != "" {
			problems = append(problems, fmt.Sprintf("federation with %s fails: %s", d.TrustDomain, d.Error))
		}
	}
	s.problems.setDetail("federation", strings.Join(problems, "; "))
	s.replaceBundles(foreign)
}

// acceptForeign sets s.foreign, and returns the bundles that pods get, by key.
func (s *trustStore) acceptForeign(o owners) map[string]svid.Bundle {
	bundles := map[string]svid.Bundle{}
	s.foreign = nil
	for _, d := range s.federation.Foreign {
		status := api.FederatedDomain{TrustDomain: d.Name, URL: d.URL, Refreshed: d.Refreshed, Error: d.Error}
		err := o.claim(d.Name, foreignPrefix+d.Name)
		if err == nil && len(d.Bundle) > 0 {
			var b svid.Bundle
			if b, err = svid.DecodeBundle(d.Name, d.Bundle); err == nil {
				bundles[foreignPrefix+d.Name], status.Roots = b, rootsOf(b)
			}
		}
		switch unexpired := func(r api.TrustRoot) bool { return time.Now().Before(r.Expires) }; {
		case err != nil:
			status.Error = "its bundle is rejected: " + err.Error()
		case d.Error == "" && len(status.Roots) > 0 && !slices.ContainsFunc(status.Roots, unexpired):
			status.Error = "all its roots have expired"
		}
		s.foreign = append(s.foreign, status)
	}
	return bundles
}

// replaceBundles sets the foreign bundles, and judges the peers' again.
func (s *trustStore) replaceBundles(foreign map[string]svid.Bundle) {
	before := len(s.bundles)
	maps.DeleteFunc(s.bundles, func(key string, b svid.Bundle) bool {
		if strings.HasPrefix(key, foreignPrefix) {
			_, declared := foreign[key]
			return !declared
		}
		return key != s.cfg.Cluster && b.Domain != s.peerDomain(key)
	})
	if len(s.bundles) != before {
		s.saveBundles()
		s.mu.notify()
	}
	for key, b := range foreign {
		s.setBundle(key, b)
	}
	for cluster, data := range s.published {
		s.judgePeerBundle(cluster, data)
	}
}

// judgePeerBundle adopts what a peer has published, or reports why not. The caller
// must hold mu.
func (s *trustStore) judgePeerBundle(cluster string, data []byte) {
	if svid.IsWithdrawn(data) {
		s.dropPeerBundle(cluster)
		return
	}

	b, err := svid.DecodeBundle(s.peerDomain(cluster), data)
	if err == nil {
		s.setBundle(cluster, b)
		s.problems.clear("peer " + cluster)
		return
	}

	rejection := problem.New(problem.WorkloadIdentity, "the trust bundle of cluster %s is rejected: %v", cluster, err)
	if claimed, err := svid.DecodeStoredBundle(data); err == nil {
		rejection = rejection.Advise("%s", s.domainAdvice(cluster, claimed.Domain))
	}
	s.problems.set("peer "+cluster, rejection.About(problem.Cluster, cluster))
}

// dropPeerBundle ends the trust in a peer. The caller must hold mu.
func (s *trustStore) dropPeerBundle(cluster string) {
	s.problems.clear("peer " + cluster)
	if _, has := s.bundles[cluster]; !has {
		return
	}

	delete(s.bundles, cluster)
	s.saveBundles()
	s.mu.notify()
}

func (s *trustStore) domainAdvice(cluster, domain string) string {
	o := owners{s.cfg.Mesh, map[string]string{s.domain: s.cfg.Cluster}}
	for peer, declared := range s.peerDomains {
		o.byDomain[declared] = peer
	}
	if err := o.claim(domain, cluster); err != nil {
		return fmt.Sprintf("%v, so give %s another", err, cluster)
	}
	if slices.ContainsFunc(s.foreign, func(d api.FederatedDomain) bool { return d.TrustDomain == domain }) {
		return fmt.Sprintf("that is a federated trust domain, so give %s another", cluster)
	}
	return fmt.Sprintf(`to accept it, set "%s: %s" under "peers" in this cluster's federation.yaml`, cluster, domain)
}

// restoreDomain derives what the authority last said from a saved bundle. The
// caller must hold mu.
func (s *trustStore) restoreDomain(key string, b svid.Bundle) {
	switch {
	case key == s.cfg.Cluster:
		s.domain = b.Domain
	case strings.HasPrefix(key, foreignPrefix):
		s.federation.Foreign = append(s.federation.Foreign, svid.ForeignDomain{Name: b.Domain, Bundle: b.Encode()})
	default:
		if s.federation.PeerDomains == nil {
			s.federation.PeerDomains = map[string]string{}
		}
		s.federation.PeerDomains[key] = b.Domain
	}
}

// serveBundles responds with the bundles that pods get, this cluster's first.
func (s *trustStore) serveBundles(w http.ResponseWriter) {
	s.mu.Lock()
	bundles := maps.Clone(s.bundles)
	s.mu.Unlock()
	own, known := bundles[s.cfg.Cluster]
	if !known {
		api.Answer(w, nil, api.Unavailable("the trust bundle is not known yet: see clustermesh status"))
		return
	}
	delete(bundles, s.cfg.Cluster)
	others := slices.SortedFunc(maps.Values(bundles), func(a, b svid.Bundle) int {
		return strings.Compare(a.Domain, b.Domain)
	})
	var out []api.BundleDocument
	for _, b := range append([]svid.Bundle{own}, others...) {
		document, _ := b.Document() // A peer's key may have no JWK form. Its PEM is still useful.
		out = append(out, api.BundleDocument{TrustDomain: b.Domain, PEM: string(b.PEM()), SPIFFE: document})
	}
	api.Answer(w, out, nil)
}
