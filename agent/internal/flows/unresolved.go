package flows

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/internal/problem"
	"causeway/lb"
	"causeway/observe/flow"
)

const (
	// unresolvedFor is how long status reports a name after its last NXDOMAIN.
	unresolvedFor = time.Minute
	// maxUnresolved bounds the names that status reports.
	maxUnresolved = 10
)

// unresolvedName counts the NXDOMAIN responses for a name since it last resolved.
type unresolvedName struct {
	count int
	last  time.Time
	why   string
}

// checkResolved marks a local pod's query that gets NXDOMAIN for a Service of the
// mesh. Other NXDOMAIN responses are normal: search domains cause most of them.
func (c *Collector) checkResolved(r *flow.Record) {
	d := c.names.directory
	q := r.DNS
	if len(q.IPs) > 0 {
		delete(c.unresolved, q.Query)
	}
	// A peer may read the records that involve it, but not learn of these Services.
	local := r.Source.Cluster == d.cluster && (r.Destination.Cluster == d.cluster || r.Destination.Cluster == "")
	if q.RCode != "NXDOMAIN" || (q.Type != "A" && q.Type != "AAAA") || !local || r.Verdict == flow.Dropped {
		return
	}
	name, why := whyUnresolved(d, q.Query)
	if why == "" {
		return
	}
	q.Unresolved = name.String()
	r.Detail = why
	maps.DeleteFunc(c.unresolved, func(_ string, u unresolvedName) bool { return d.now.Sub(u.last) > unresolvedFor })
	if u, known := c.unresolved[q.Query]; known || len(c.unresolved) < maxUnresolved {
		c.unresolved[q.Query] = unresolvedName{u.count + 1, d.now, why}
	}
}

// Unresolved describes the Services' names that this node's pods keep failing to
// resolve.
func (c *Collector) Unresolved() (problems problem.List) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for query, u := range c.unresolved {
		if u.count >= flow.MinFailures && time.Since(u.last) <= unresolvedFor {
			name := strings.TrimSuffix(query, ".")
			problems = append(problems, problem.New(problem.Unresolved, "pods get NXDOMAIN for %s: %s", name, u.why).
				About(problem.Object, name).
				Degrading())
		}
	}
	return problems.Sorted()
}

// whyUnresolved returns the shown name of the Service that a query is meant for, and
// the reason with its fix. That is "" unless the mesh has such a Service.
func whyUnresolved(d *directory, query string) (_ lb.Name, why string) {
	name, host, domain, ok := lb.ParseDNSName(query)
	// A longer domain may be a search domain that follows the cluster's.
	if !ok || strings.Count(domain, ".") != 1 {
		return name, ""
	}
	stored := lb.StoredName(name)
	view := lb.ServiceView{Declared: d.tables.ServicesNamed(d.read, stored)}
	global := slices.IndexFunc(view.Declared, func(s lb.Service) bool { return s.Global })
	switch own, imported := view.Of(d.cluster), stored != name; {
	case len(view.Declared) == 0 && host == "":
		return inOtherZone(d, name)
	case global < 0, (host != "" || view.Declared[global].Headless) && !hasHost(d, stored, host):
	case own == nil && imported:
		return name, fmt.Sprintf("%s is exported, but %s has not imported it: check that namespace %s exists there, "+
			"and the ServiceImport's Events", name, d.cluster, name.Namespace)
	case own == nil:
		return name, fmt.Sprintf("%s is global in %s, but %s has no such Service: create it there too, with %s: \"true\"",
			name, view.Declared[global].Cluster, d.cluster, lb.AnnotationGlobal)
	case imported:
		return name, fmt.Sprintf("%s has imported %s: check that cluster DNS serves or forwards the zone %s",
			d.cluster, name, lb.ClustersetDomain)
	case own.Headless && domain == "cluster.local":
		return name, fmt.Sprintf("%s has a ready pod for that name: check that %s mirrors its EndpointSlices (%s and %s)",
			name, d.cluster, lb.AnnotationGlobal, lb.AnnotationSyncSlices)
	}
	return name, ""
}

// inOtherZone explains a query that confuses cluster.local and clusterset.local.
func inOtherZone(d *directory, name lb.Name) (_ lb.Name, why string) {
	if plain, imported := strings.CutSuffix(name.Name, lb.ImportSuffix); imported {
		name.Name = plain
		if len(d.tables.ServicesNamed(d.read, name)) > 0 {
			why = fmt.Sprintf("no cluster exports %s to %s: create a ServiceExport, or use its name in cluster.local",
				name, d.cluster)
		}
		return name, why
	}
	if len(d.tables.ServicesNamed(d.read, lb.DerivedName(name))) > 0 {
		why = fmt.Sprintf("%s has no Service %s, but a cluster exports it: use %s.%s.svc.%s",
			d.cluster, name, name.Name, name.Namespace, lb.ClustersetDomain)
	}
	return lb.ShownName(name, name.Name), why
}

// hasHost reports whether a ready backend has a hostname, or any if that is empty.
// In the clusterset zone, the cluster's name follows it.
func hasHost(d *directory, service lb.Name, host string) bool {
	hostname, cluster, _ := strings.Cut(host, ".")
	for _, s := range d.tables.ServicesNamed(d.read, service) {
		if _, imported := s.DerivedOf(); host != "" && ((imported && cluster != s.Cluster) || (!imported && cluster != "")) {
			continue
		}
		for b := range d.tables.EachBackendFrom(d.read, s.Cluster, service) {
			if !b.Terminating && (host == "" || b.Hostname == hostname) {
				return true
			}
		}
	}
	return false
}
