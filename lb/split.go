package lb

import (
	"fmt"
	"maps"
	"math"
	"slices"
)

// Split divides a port's new connections among clusters at L4. Listed clusters
// without an active backend are skipped. If that leaves none, all active backends
// share the connections equally.
type Split struct {
	// Clusters without a weight come first, in the order of preference. If none of
	// those has an active backend, the weights apply.
	Clusters []SplitCluster `json:"clusters"`
	// Kind decides where a connection may go if its backend does not accept it.
	Kind SplitKind `json:"kind,omitempty"`
	// Nearest means that the order follows the clusters' RTTs.
	Nearest bool `json:"nearest,omitempty"`
	// Strict means that only one cluster of the order may have connections; see
	// [AnnotationFailoverStrict].
	Strict bool `json:"strict,omitempty"`
	// Setting and Reason are set if Clusters follows the numbers of backends. They
	// are the [Preference] as text, and the [Decision.Reason]. Setting is also set if it
	// names an unknown cluster.
	Setting string `json:"setting,omitempty"`
	Reason  string `json:"reason,omitempty"`
	// Code is the [Decision.Code] that goes with Reason.
	Code string `json:"code,omitempty"`
}

// SplitKind is the kind of setting that a [Split] comes from.
type SplitKind string

const (
	// SplitOrder is an explicit failover order. A connection never moves down it, because
	// the next cluster may be a standby.
	SplitOrder SplitKind = ""
	// SplitWeights keeps a connection in the clusters that have a weight.
	SplitWeights SplitKind = "weights"
	// SplitPreference lets a connection move to any cluster.
	SplitPreference SplitKind = "preference"
)

func (p *Preference) splitKind() SplitKind {
	switch {
	case len(p.Weights) > 0:
		return SplitWeights
	case len(p.Failover) > 0:
		return SplitOrder
	}
	return SplitPreference
}

// SplitCluster is a cluster in a [Split].
type SplitCluster struct {
	Name   string `json:"name"`
	ID     uint8  `json:"id"`
	Weight uint32 `json:"weight,omitempty"`
}

// String returns "east=90,west=10" or "east>west".
func (s *Split) String() string {
	if s.Setting != "" {
		return s.Setting
	}
	return s.listed().String()
}

func (s *Split) listed() (p Preference) {
	for _, c := range s.Clusters {
		if c.Weight > 0 {
			p.Weights = append(p.Weights, ClusterWeight{c.Name, int(c.Weight)})
			p.Failover = nil
		} else {
			p.Failover = append(p.Failover, c.Name)
		}
	}
	return p
}

// Preference returns how the datapath chooses among clusters, given a frontend's
// affinity. s may be nil.
func (s *Split) Preference(affinity Affinity) Preference {
	switch {
	case s == nil:
		return Preference{Affinity: affinity}
	case s.Nearest && s.Reason == "":
		return Preference{Affinity: AffinityNearest, ByRTT: s.listed().Failover}
	}
	return s.listed()
}

// l4Options holds the settings of a service that apply to connections.
type l4Options struct {
	affinity   Affinity // none, local or remote
	preference Preference
	// split applies to all ports, unless counted makes each one's depend on its
	// numbers of backends.
	split   *Split
	counted bool
	// byCluster means that the annotations ask for a split, even if it is nil.
	byCluster bool
	maglev    bool
}

// l4 returns how the service's connections are balanced. The settings have the
// same source as at L7. An invalid one is left out.
func (v ServiceView) l4() (l4Options, *Problem) {
	o := l4Options{
		affinity: v.affinity(), preference: Preference{Affinity: v.affinity()},
		maglev: v.Maglev,
	}
	s := v.governing()
	if s == nil {
		return o, nil
	}

	annotations, source := v.routedAnnotations(s)
	// Other annotations, which a newer release may have written, must not disable these.
	relevant := map[string]string{}
	for _, key := range []string{
		AnnotationAffinity, AnnotationClusters, AnnotationFailover, AnnotationAlgorithm, AnnotationMinReady,
		AnnotationPrefer,
	} {
		if value, ok := annotations[key]; ok {
			relevant[key] = value
		}
	}

	if len(relevant) == 0 {
		return o, nil
	}

	var problem *Problem
	parsed, err := parseValid(relevant)
	if err != nil {
		problem = &Problem{s.Cluster, "load balancing", fmt.Sprintf("connections ignore one of %s: %v", source, err)}
	}
	if _, derived := s.DerivedOf(); derived && s.Cluster == v.Self {
		o.affinity = l4Affinity(parsed.Affinity)
	}
	if algorithm := relevant[AnnotationAlgorithm]; algorithm == AlgorithmMaglev || algorithm == AlgorithmRandom {
		o.maglev = algorithm == AlgorithmMaglev
	}

	o.prefer(v, new(v.Labels.withTiers(v.Self, parsed.Route)))
	if o.split != nil && len(parsed.Route.Failover) > 0 {
		o.split.Strict = annotations[AnnotationFailoverStrict] == "true" && !o.counted
	}
	o.byCluster = o.byCluster || len(parsed.Route.Prefer) > 0 // Labels may make tiers later.
	return o, problem
}

// prefer sets how connections choose among clusters.
func (o *l4Options) prefer(v ServiceView, route *L7Options) {
	p := route.Preference()
	p.ByRTT = v.Nearest
	route.MinReady.applyTo(&p) // Connections have no default threshold, as in Cilium.
	if p.Affinity != AffinityNearest {
		p.Affinity = o.affinity
	}
	o.byCluster = p.Affinity == AffinityNearest || len(p.Weights)+len(p.Failover)+len(p.Tiers) > 0
	o.preference = p
	if o.byCluster {
		o.split = fixedSplit(v, p)
	}
	o.counted = len(p.Tiers) > 0 || (p.Spills() && (o.byCluster || p.Affinity != AffinityNone))
}

// clusterID returns 0 for an unknown cluster.
func clusterID(v ServiceView, name string) uint8 {
	if s := v.Of(name); s != nil {
		return s.ClusterID
	}
	if name == v.Self {
		return v.SelfID
	}
	return v.Peers[name]
}

// knownClusters returns all clusters as candidates without backends.
func knownClusters(v ServiceView) (all []Candidate) {
	names := slices.AppendSeq([]string{v.Self}, maps.Keys(v.Peers))
	for i := range v.Declared {
		names = append(names, v.Declared[i].Cluster)
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if clusterID(v, name) != 0 {
			all = append(all, Candidate{Cluster: name, Local: name == v.Self})
		}
	}
	return all
}

// fixedSplit lists the known clusters that p prefers, or returns nil if there is
// none. A peer is listed even if it has not declared the service, because after
// an agent's restart the datapath may have backends whose declaration has not been
// read yet.
func fixedSplit(v ServiceView, p Preference) *Split {
	split := &Split{Kind: p.splitKind(), Nearest: p.Affinity == AffinityNearest}
	unlisted, _ := p.rank(Candidate{})
	for _, c := range Decide(p, knownClusters(v)).Ranked() {
		if c.Rank < unlisted {
			split.Clusters = append(split.Clusters, SplitCluster{c.Cluster, clusterID(v, c.Cluster), uint32(c.Weight)})
		}
	}

	if len(split.Clusters) == 0 {
		return nil
	}

	// Users must see a mistyped name.
	weighted := slices.DeleteFunc(slices.Clone(p.Weights), func(w ClusterWeight) bool {
		return w.Weight == 0
	})
	if len(split.Clusters) < len(weighted)+len(p.Failover) {
		split.Setting = p.String()
	}
	return split
}

// weightScale is the sum of the weights that express a decision's shares.
const weightScale = 10_000

// ScaledShare returns a share that is not 0 as a positive weight.
func (c ClusterShare) ScaledShare() int { return max(1, int(math.Round(c.Share*weightScale))) }

// splitOf returns a port's split, or nil.
func (v ServiceView) splitOf(o *l4Options, port PortKey) *Split {
	if !o.counted {
		return o.split
	}

	port.Near = Anywhere
	d := Decide(o.preference, v.Candidates(port))
	used := d.Used()
	if len(used) == 0 {
		return o.split
	}

	split := &Split{
		Kind: o.preference.splitKind(), Nearest: o.preference.Affinity == AffinityNearest,
		Setting: o.preference.String(), Reason: d.Reason(), Code: d.Code(),
	}
	add := func(c ClusterShare, weight int) {
		if id := clusterID(v, c.Cluster); id != 0 {
			split.Clusters = append(split.Clusters, SplitCluster{c.Cluster, id, uint32(weight)})
		}
	}
	if v.Syncing {
		for _, c := range Decide(o.preference, knownClusters(v)).Ranked() {
			if c.Rank < used[0].Rank {
				add(c, 0)
			}
		}
	}

	for _, c := range d.Ranked() {
		switch {
		case len(used) == 1 && c.Ready > 0 && c.Rank > used[0].Rank, len(used) == 1 && c.Share > 0:
			add(c, 0) // An order fails over before the next split is written.
		case c.Share > 0:
			add(c, c.ScaledShare())
		}
	}
	return split
}
