package globaldns

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"causeway/internal/scope"
	"causeway/lb"
)

// View is what a cluster needs to interpret documents.
type View struct {
	Self  string
	Zones []string
	// Imports holds the namespaces that are imported from each peer. Documents of
	// other clusters are ignored.
	Imports map[string]scope.Namespaces
	// NameServerPeers, if not empty, are the only peers in NS records. Otherwise
	// those are the peers whose namespaces are all imported.
	NameServerPeers []string
	// Labels are those that boundaries may rely on.
	Labels lb.Fleet
}

// Record is a host name and the clusters that can be its answer.
type Record struct {
	Name  string `json:"name"`
	Split Split  `json:"split,omitzero"`
	// Candidates has one entry per cluster with an endpoint, sorted by cluster.
	Candidates []Candidate `json:"candidates,omitempty"`
}

// Candidate is one cluster's offer for a host name.
type Candidate struct {
	Cluster string `json:"cluster"`
	// Object is the oldest that declares the name there.
	Object ID `json:"object"`
	Endpoint
	Ready Readiness `json:"ready,omitempty"`
	// Shortfall is as in [Host].
	Shortfall int `json:"shortfall,omitempty"`
}

// Elsewhere says who declares a name that the local cluster does not. The server
// must not deny such a name, because resolvers would ask no other.
type Elsewhere int

// The zero value means no peer.
const (
	AtPeer       Elsewhere = iota + 1
	AtNameServer           // a peer that is trusted with all names
)

// Resolution is the result of [Resolve].
type Resolution struct {
	// Record is nil if the name is not served. Ignored is then the reason.
	Record  *Record
	Ignored string
	// Declared is true if the local cluster declares the name.
	Declared  bool
	Elsewhere Elsewhere
	// Conflict describes local objects that want different endpoints for it.
	Conflict string
	// Unbounded describes a peer that serves the name without a boundary, unlike
	// the local cluster.
	Unbounded string
	// Warnings describe a split that is probably a mistake.
	Warnings []string
	// Rejected lists the offers that do not count, with the reason in State.
	Rejected []Choice
}

// Resolve returns the record of a name, given all documents that list it.
//
// A name is served only if the local cluster declares it, and with the local
// split. A peer can only offer itself for such a name, from a namespace that
// declares it here too and is imported from that peer. Otherwise any tenant of a
// peer could attract another tenant's clients.
func Resolve(v View, name string, documents []*Document) Resolution {
	byCluster := map[string][]*Document{}
	for _, d := range slices.SortedFunc(slices.Values(documents), oldestFirst) {
		byCluster[d.Cluster] = append(byCluster[d.Cluster], d)
	}
	own := byCluster[v.Self]
	r := Resolution{Declared: len(own) > 0}
	zone, inZone := ZoneOf(name, v.Zones)
	switch {
	case !inZone:
		r.Ignored = "it is outside the zones " + strings.Join(v.Zones, ", ")
	case Reserved(name, zone):
		r.Ignored = "names under " + serversLabel + "." + zone + " are reserved for name servers"
	case !r.Declared:
		r.Ignored = "cluster " + v.Self + " does not declare it"
		for cluster := range byCluster {
			r.Elsewhere = max(r.Elsewhere, AtPeer)
			if v.trustsServerOf(cluster) {
				r.Elsewhere = AtNameServer
			}
		}
	}
	if r.Ignored != "" {
		for _, cluster := range slices.Sorted(maps.Keys(byCluster)) {
			offer, _, _ := merge(name, byCluster[cluster])
			r.Rejected = append(r.Rejected, Choice{Candidate: &offer, State: "ignored"})
		}
		return r
	}
	self, split, loser := merge(name, own)
	if loser != nil {
		r.Conflict = fmt.Sprintf("%s and %s declare it with different addresses, and only the first is used",
			self.Object, loser.ID)
	}
	r.Record = &Record{Name: name, Split: split}
	var differing []string
	owners := map[string]bool{}
	for _, d := range own {
		owners[d.Namespace] = owners[d.Namespace] || d.Empty() || d.sameAs(self.Endpoint)
	}
	for _, cluster := range slices.Sorted(maps.Keys(byCluster)) {
		admitted, reason := v.admit(byCluster[cluster], owners)
		if cluster == v.Self {
			admitted = own
		}
		if len(admitted) == 0 {
			offer, _, _ := merge(name, byCluster[cluster])
			r.Rejected = append(r.Rejected, Choice{Candidate: &offer, State: reason})
			continue
		}
		offer, theirs, _ := merge(name, admitted)
		if !theirs.equal(split) {
			differing = append(differing, theirs.describe()+" in "+cluster)
		}
		switch {
		case offer.Empty():
			r.Rejected = append(r.Rejected, Choice{Candidate: &offer, State: "no address"})
		case len(offer.Addresses) == 0 && name == zone: // RFC 1034, 3.6.2
			r.Rejected = append(r.Rejected, Choice{Candidate: &offer, State: "a zone's apex cannot be a CNAME"})
		default:
			r.Record.Candidates = append(r.Record.Candidates, offer)
		}
	}
	r.confine(v, byCluster)
	if len(differing) > 0 {
		r.Warnings = append(r.Warnings, fmt.Sprintf("the split is %s in %s but %s, so their servers give different answers",
			split.describe(), v.Self, strings.Join(differing, " and ")))
	}
	if serving := r.Record.Candidates; !split.IsZero() && len(serving) > 0 &&
		!slices.ContainsFunc(serving, func(c Candidate) bool { return split.names(c.Cluster) }) {
		r.Warnings = append(r.Warnings, fmt.Sprintf("the split %s names no cluster that serves it", split))
	}
	return r
}

// equal ignores the order of weights, which has no effect.
func (s Split) equal(other Split) bool {
	for _, w := range s.Weights {
		if !slices.Contains(other.Weights, w) {
			return false
		}
	}
	return len(s.Weights) == len(other.Weights) && slices.Equal(s.Failover, other.Failover)
}

func (s Split) names(cluster string) bool {
	for _, w := range s.Weights {
		if w.Cluster == cluster {
			return true
		}
	}
	return slices.Contains(s.Failover, cluster)
}

func (s Split) describe() string { return cmp.Or(s.String(), "unset") }

// admit returns those of a peer's documents that count, given the namespaces that
// have the name locally, and the reason why some other does not.
func (v View) admit(documents []*Document, owners map[string]bool) (admitted []*Document, reason string) {
	for _, d := range documents {
		switch imports, isPeer := v.Imports[d.Cluster]; {
		case !isPeer || !imports.Has(d.Namespace):
			reason = "its namespace is not imported"
		case !owners[d.Namespace]:
			reason = "its namespace does not have the name in " + v.Self
		default:
			admitted = append(admitted, d)
		}
	}
	return admitted, reason
}

func oldestFirst(a, b *Document) int {
	if order := a.Created.Compare(b.Created); order != 0 {
		return order
	}
	return strings.Compare(a.Path(), b.Path())
}

// merge combines one cluster's documents, oldest first. Those with another
// endpoint than the oldest's are left out, and loser is one of them.
func merge(name string, documents []*Document) (c Candidate, split Split, loser *Document) {
	first := documents[max(0, slices.IndexFunc(documents, func(d *Document) bool { return !d.Empty() }))]
	c = Candidate{Cluster: first.Cluster, Object: first.ID, Endpoint: first.Endpoint}
	for _, d := range documents {
		if !d.sameAs(first.Endpoint) {
			if !d.Empty() {
				loser = cmp.Or(loser, d)
			}
			continue
		}
		for _, h := range d.Hosts {
			if h.Name != name {
				continue
			}
			c.Shortfall = max(c.Shortfall, h.Shortfall)
			c.Ready = c.Ready.And(h.Ready)
			if split.IsZero() {
				split = h.Split
			}
		}
	}
	return c, split, loser
}

// sameAs reports whether both lead to the same load balancer.
func (e Endpoint) sameAs(other Endpoint) bool {
	if len(e.Addresses)+len(other.Addresses) == 0 {
		return e.Hostname == other.Hostname
	}
	return slices.ContainsFunc(e.Addresses, func(a netip.Addr) bool { return slices.Contains(other.Addresses, a) })
}

// Zone is a zone and its NS records.
type Zone struct {
	Name    string       `json:"name"`
	Servers []NameServer `json:"servers,omitempty"`
	// Omitted has the servers of the peers that are not trusted with all names.
	Omitted []NameServer `json:"-"`
}

// NameServer is the target of an NS record.
type NameServer struct {
	Cluster string `json:"cluster"`
	Name    string `json:"name"`
	// Addresses is empty if Name is a load balancer's.
	Addresses []netip.Addr `json:"addresses,omitempty"`
}

// ResolveZones returns the view's zones, given the documents with [NameServerID].
// Resolvers may send any query to any server in a zone's NS records, so those name
// only the peers that are trusted with all names.
func ResolveZones(v View, documents []*Document) []Zone {
	documents = slices.SortedFunc(slices.Values(documents), func(a, b *Document) int {
		return strings.Compare(a.Cluster, b.Cluster)
	})
	zones := make([]Zone, len(v.Zones))
	for i, zone := range v.Zones {
		zones[i].Name = zone
		for _, d := range documents {
			if d.Empty() || !slices.Contains(d.Names(), zone) {
				continue
			}
			server := NameServer{Cluster: d.Cluster, Name: ServerName(d.Cluster, zone), Addresses: d.Addresses}
			if len(d.Addresses) == 0 {
				server.Name = d.Hostname
			}
			if v.trustsServerOf(d.Cluster) {
				zones[i].Servers = append(zones[i].Servers, server)
			} else {
				zones[i].Omitted = append(zones[i].Omitted, server)
			}
		}
	}
	return zones
}

func (v View) trustsServerOf(cluster string) bool {
	imports, isPeer := v.Imports[cluster]
	switch {
	case cluster == v.Self:
		return true
	case len(v.NameServerPeers) > 0:
		return isPeer && slices.Contains(v.NameServerPeers, cluster)
	}
	return isPeer && imports.All()
}
