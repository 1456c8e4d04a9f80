package dnsfeed

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"causeway/internal/phrase"
	"causeway/lb/globaldns"
	"causeway/observe/api"
)

// maxReported is the number of names that status reports problems of.
const maxReported = 5

func (f *Feed) healthLocked() globaldns.Health {
	h := globaldns.Health{Clusters: f.clustersLocked(), Failing: map[string]bool{}}
	for _, target := range f.status.Failing {
		h.Failing[target] = true
	}
	return h
}

// Names returns the zones, and each name's answer.
func (f *Feed) Names() api.GlobalDNS {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := api.GlobalDNS{
		TTL: f.cfg.Settings.TTL, Listen: f.cfg.Listen, Names: []api.DNSName{}, NameServerPeers: f.cfg.NameServerPeers,
	}
	for _, z := range f.zones {
		zone := api.DNSZone{Name: z.Name, Servers: []api.DNSServer{}}
		for _, s := range z.Servers {
			zone.Servers = append(zone.Servers, api.DNSServer(s))
		}
		for _, s := range z.Omitted {
			zone.Omitted = append(zone.Omitted, api.DNSServer(s))
		}
		out.Zones = append(out.Zones, zone)
	}
	health := f.healthLocked()
	for _, name := range slices.Sorted(maps.Keys(f.names)) {
		out.Names = append(out.Names, describeName(name, f.names[name], health))
	}
	return out
}

func describeName(name string, r globaldns.Resolution, health globaldns.Health) api.DNSName {
	out := api.DNSName{Name: name, Ignored: r.Ignored, Clusters: []api.DNSCluster{}}
	var choices []globaldns.Choice
	if r.Record != nil {
		out.Split, choices = r.Record.Split.String(), globaldns.Choose(r.Record.Candidates, r.Record.Split, health)
	}
	var total uint64
	for _, c := range choices {
		total += c.Weight
	}
	for _, c := range append(choices, r.Rejected...) {
		out.Clusters = append(out.Clusters, api.DNSCluster{
			Cluster: c.Cluster, Object: c.Object.String(), Addresses: c.Addresses, Hostname: c.Hostname,
			Share: 100 * float64(c.Weight) / float64(max(total, 1)), State: c.State,
		})
	}
	slices.SortFunc(out.Clusters, func(a, b api.DNSCluster) int { return strings.Compare(a.Cluster, b.Cluster) })
	return out
}

// Problems describes a server that does not answer, and names that clients cannot
// rely on.
func (f *Feed) Problems() (problems []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case f.failure != nil:
		problems = append(problems, fmt.Sprintf("this node's DNS server at %s is not running: %v; "+
			"if the port is in use, change globalDNS.listen", f.cfg.Listen, f.failure))
	case f.connected && !f.status.Fed && f.unsent == nil:
		problems = append(problems, "this node's DNS server does not answer until the agent has read the host names")
	}
	health := f.healthLocked()
	var ofNames []string
	for name, r := range f.names {
		if problem := f.problemLocked(name, r, health); problem != "" {
			ofNames = append(ofNames, "global DNS name "+name+": "+problem)
		}
	}
	return append(problems, first(ofNames, "global DNS names")...)
}

func (f *Feed) problemLocked(name string, r globaldns.Resolution, health globaldns.Health) string {
	switch {
	case r.Declared && r.Ignored != "":
		return "it is not served, because " + r.Ignored + "; change the name or globalDNS.zones"
	case !r.Declared:
		// Only a peer that shares the zone can expect this cluster to answer.
		zone, _ := globaldns.ZoneOf(name, f.cfg.Zones)
		expected := !globaldns.Reserved(name, zone) && f.servesLocked(f.cfg.Cluster, zone)
		for _, c := range r.Rejected {
			if expected && f.servesLocked(c.Cluster, zone) {
				return fmt.Sprintf("only the servers of the clusters that declare it have it, such as %s; "+
					"declare it in %s too", c.Cluster, f.cfg.Cluster)
			}
		}
		return ""
	case r.Conflict != "":
		return r.Conflict + "; remove it from one of them"
	case r.Unbounded != "":
		return r.Unbounded + "; set causeway.io/only-clusters there too"
	case len(r.Record.Candidates) == 0:
		return `no cluster has a usable address for it; see "clustermesh global-dns list"`
	}
	for _, c := range r.Record.Candidates {
		if health.Clusters[c.Cluster].Alive && health.FailsProbes(c.Endpoint) {
			return fmt.Sprintf("this node cannot connect to %s of cluster %s; check the load balancer and firewalls",
				strings.Join(c.Targets(), " or "), c.Cluster)
		}
	}
	if len(r.Warnings) > 0 {
		return strings.Join(r.Warnings, "; ") + "; check causeway.io/clusters and causeway.io/failover"
	}
	if lacking := f.lackingLocked(name, r); len(lacking) > 0 {
		return fmt.Sprintf("the zone is also served by %s, where it is not declared, or not exported to %s; "+
			"declare it in every cluster, because no other can answer for it", strings.Join(lacking, ", "), f.cfg.Cluster)
	}
	return ""
}

// lackingLocked returns the live peers in a name's NS records that make no offer for it.
func (f *Feed) lackingLocked(name string, r globaldns.Resolution) (clusters []string) {
	zone, _ := globaldns.ZoneOf(name, f.cfg.Zones)
	for cluster, p := range f.peers {
		if p.reachable && f.servesLocked(cluster, zone) &&
			!slices.ContainsFunc(r.Record.Candidates, func(c globaldns.Candidate) bool { return c.Cluster == cluster }) &&
			!slices.ContainsFunc(r.Rejected, func(c globaldns.Choice) bool { return c.Cluster == cluster }) {
			clusters = append(clusters, cluster)
		}
	}
	slices.Sort(clusters)
	return clusters
}

// servesLocked reports whether a zone's NS records name a cluster.
func (f *Feed) servesLocked(cluster, zone string) bool {
	return slices.ContainsFunc(f.zones, func(z globaldns.Zone) bool {
		return z.Name == zone && slices.ContainsFunc(z.Servers, func(s globaldns.NameServer) bool {
			return s.Cluster == cluster
		})
	})
}

// first sorts problems, and replaces all but maxReported with their number.
func first(problems []string, subjects string) []string {
	slices.Sort(problems)
	return phrase.Shorten(problems, maxReported, "%d more "+subjects+" have problems")
}
