// Package overview merges reports from agents in one or more clusters into a
// single view of the mesh. It is stateless and makes no requests.
package overview

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"causeway/identity"
	"causeway/observe/api"
)

// View is one agent's report, or the error from querying it.
type View struct {
	// From names the queried context or node, for messages.
	From string
	// Flags select the same agent in a suggested command.
	Flags  []string
	Status *api.Status
	// Services has those that were requested in full.
	Services []api.Service
	Err      error
	// Summary lists the global services.
	Summary []api.GlobalService
}

// Mesh describes all clusters known to the agents.
type Mesh struct {
	Clusters []Cluster `json:"clusters"`
	Services []Service `json:"services"` // global services only
	// Problems lists cluster problems and their fixes in the order the agents
	// reported them. The first is usually the root cause. Service problems are in
	// Service.Problem.
	Problems []string `json:"problems"`
}

// Cluster describes a cluster as reported by its own agent or, failing that, by
// its peers.
type Cluster struct {
	Name  string `json:"name"`
	Nodes int    `json:"nodes"`
	Alive int    `json:"alive"`
	// BrokenPairs counts the known pairs of its own nodes that cannot reach each
	// other, once for each direction.
	BrokenPairs int `json:"brokenPairs,omitempty"`
	// Members counts the etcd members, and Answering those that respond.
	// They are 0 unless one of the cluster's own agents was queried.
	Members   int    `json:"members,omitempty"`
	Answering int    `json:"answering,omitempty"`
	Version   string `json:"version,omitempty"`
	// Encrypted is the encryption mode: all, inter-cluster, off, or empty if
	// unknown.
	Encrypted identity.Encryption `json:"encrypted,omitempty"`
	// Links holds the paths to other clusters, keyed by cluster name.
	Links map[string]Link `json:"links"`
	// Aliases holds the alias CIDRs for other clusters, keyed by cluster name.
	Aliases map[string]identity.Aliases `json:"aliases,omitempty"`
}

// Link describes the path of pod traffic from one cluster to another.
type Link struct {
	OK   bool    `json:"ok"`
	RTT  float64 `json:"rttMs"`
	Loss float64 `json:"loss"` // percent
	MTU  int     `json:"mtu,omitempty"`
	// Path is empty for a direct link, and otherwise as in [api.Peer.PathText].
	Path string `json:"path,omitempty"`
	// BrokenPairs counts the known pairs of nodes that cannot reach each other.
	BrokenPairs int `json:"brokenPairs,omitempty"`
}

// Of merges views into a Mesh.
func Of(views []View) *Mesh {
	b := builder{clusters: map[string]*Cluster{}, own: map[string]bool{}}
	for _, v := range views {
		if v.Err != nil {
			b.mesh.Problems = append(b.mesh.Problems, fmt.Sprintf("%s: %v", v.From, v.Err))
		}
	}
	// A cluster's own report takes precedence over its peers'.
	for _, v := range views {
		if v.Status != nil {
			b.addOwnReport(v.Status)
		}
	}
	var services []api.GlobalService
	for _, v := range views {
		if v.Status != nil {
			b.addPeerReports(v.Status)
			services = append(services, v.Summary...)
		}
	}
	b.mesh.Clusters = []Cluster{}
	for _, name := range slices.Sorted(maps.Keys(b.clusters)) {
		b.mesh.Clusters = append(b.mesh.Clusters, *b.clusters[name])
	}
	b.mesh.Services = globalServices(services)
	return &b.mesh
}

type builder struct {
	mesh     Mesh
	clusters map[string]*Cluster
	own      map[string]bool // clusters whose own agents were queried
}

func (b *builder) cluster(name string) *Cluster {
	if b.clusters[name] == nil {
		b.clusters[name] = &Cluster{Name: name, Links: map[string]Link{}}
	}
	return b.clusters[name]
}

func (b *builder) addOwnReport(s *api.Status) {
	b.own[s.Cluster] = true
	c := b.cluster(s.Cluster)
	c.Version = s.Version
	c.Encrypted = s.Encryption.Mode
	c.BrokenPairs = brokenPairs(s, s.Cluster)
	for _, p := range s.Peers {
		if len(p.Aliases) == 0 {
			continue
		}
		if c.Aliases == nil {
			c.Aliases = map[string]identity.Aliases{}
		}
		c.Aliases[p.Name] = p.Aliases
	}
	for _, store := range s.Stores {
		if store.Local {
			c.Members, c.Answering = store.Members, store.Members-store.MembersAway
		}
	}
	for _, problem := range append(slices.Clip(s.Problems), s.Degraded...) {
		b.mesh.Problems = append(b.mesh.Problems, fmt.Sprintf("%s: %s", s.Cluster, problem))
	}
}

func (b *builder) addPeerReports(s *api.Status) {
	// A cluster that fails as a whole has no node left to report the others.
	unreachable := map[string]bool{}
	for _, r := range s.Gossip.Clusters {
		unreachable[r.Cluster] = r.State == identity.Unreachable
	}
	counted := map[string]bool{}
	for _, n := range s.Gossip.Nodes {
		c := b.cluster(n.Cluster)
		if !counted[n.Cluster] && (n.Cluster == s.Cluster || c.Nodes == 0) {
			counted[n.Cluster] = true
			c.Nodes = 0
			c.Alive = 0
		}
		if !counted[n.Cluster] {
			continue
		}
		c.Nodes++
		if n.State == identity.NodeAlive && (!unreachable[n.Cluster] || n.Probe == identity.ProbeReachable) {
			c.Alive++
		}
	}
	for i := range s.Peers {
		p := &s.Peers[i]
		peer := b.cluster(p.Name)
		peer.Version = cmp.Or(peer.Version, p.Version)
		link := linkOf(p, &p.Out)
		link.BrokenPairs = brokenPairs(s, p.Name)
		b.cluster(s.Cluster).Links[p.Name] = link
		if !b.own[p.Name] && p.In.Known {
			peer.Links[s.Cluster] = linkOf(p, &p.In)
		}
	}
}

// brokenPairs counts the broken paths from the reporting cluster's nodes to those of
// a cluster.
func brokenPairs(s *api.Status, cluster string) (n int) {
	for _, u := range s.Unreachable {
		if u.Cluster == cluster {
			n += u.Count
		}
	}
	return n
}

func linkOf(p *api.Peer, path *api.Path) Link {
	link := Link{OK: path.OK && p.State == "connected", RTT: path.RTT, Loss: path.Loss, MTU: path.MTU}
	if p.Path.Indirect() {
		link.Path = p.PathText()
	}
	return link
}

// joinNames joins names for display: "a, b and c".
func joinNames(names []string) string {
	if len(names) < 2 {
		return strings.Join(names, "")
	}
	return strings.Join(names[:len(names)-1], ", ") + " and " + names[len(names)-1]
}
