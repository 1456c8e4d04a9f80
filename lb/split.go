package lb

import (
	"fmt"
	"strings"
)

// Split divides a port's new connections among clusters at L4. Listed clusters
// without an active backend are skipped. If that leaves none, all active backends
// share the connections equally.
type Split struct {
	// Clusters all have a weight, or else none has and the first one is preferred.
	Clusters []SplitCluster `json:"clusters"`
	// Nearest means that the order follows the clusters' RTTs.
	Nearest bool `json:"nearest,omitempty"`
}

// SplitCluster is a cluster in a [Split].
type SplitCluster struct {
	Name   string `json:"name"`
	ID     uint8  `json:"id"`
	Weight uint32 `json:"weight,omitempty"`
}

// String returns "east=90,west=10" or "east>west".
func (s *Split) String() string {
	parts, separator := make([]string, len(s.Clusters)), ">"
	for i, c := range s.Clusters {
		if parts[i] = c.Name; c.Weight > 0 {
			parts[i], separator = fmt.Sprintf("%s=%d", c.Name, c.Weight), ","
		}
	}
	return strings.Join(parts, separator)
}

// l4Options holds the settings of a service that apply to connections.
type l4Options struct {
	affinity Affinity // none, local or remote
	split    *Split
	// byCluster means that the annotations ask for a split, even if it is nil.
	byCluster bool
	maglev    bool
}

// l4 returns how the service's connections are balanced. The settings have the
// same source as at L7. If they are invalid, the defaults apply.
func (v ServiceView) l4() (l4Options, *Problem) {
	o := l4Options{affinity: v.affinity()}
	s := v.governing()
	if s == nil {
		return o, nil
	}
	annotations, source := v.routedAnnotations(s)
	// Other annotations, which a newer release may have written, must not disable these.
	relevant := map[string]string{}
	for _, key := range []string{AnnotationAffinity, AnnotationClusters, AnnotationFailover, AnnotationAlgorithm} {
		if value, ok := annotations[key]; ok {
			relevant[key] = value
		}
	}
	if len(relevant) == 0 {
		return o, nil
	}
	parsed, err := ParseAnnotations(relevant)
	if err == nil {
		parsed.Route, err = parseL7(relevant, parsed.Affinity)
	}
	if err != nil {
		return o, &Problem{
			s.Cluster, "load balancing",
			fmt.Sprintf("connections use the default load balancing, because %s are invalid: %v", source, err),
		}
	}
	if _, derived := s.DerivedOf(); derived && s.Cluster == v.Self {
		o.affinity = l4Affinity(parsed.Affinity)
	}
	o.split, o.maglev = v.split(parsed.Route), relevant[AnnotationAlgorithm] == algorithmMaglev
	o.byCluster = parsed.Affinity == AffinityNearest || len(parsed.Route.Weights)+len(parsed.Route.Failover) > 0
	return o, nil
}

// split resolves the options' cluster names. It leaves out unknown clusters, and
// returns nil if none is left. A peer is listed even if it has not declared the
// service, because after an agent's restart the datapath may have backends whose
// declaration has not been read yet.
func (v ServiceView) split(o L7Options) *Split {
	split := &Split{Nearest: o.Affinity == AffinityNearest}
	add := func(name string, weight int) {
		id := v.Peers[name]
		if s := v.Of(name); s != nil {
			id = s.ClusterID
		} else if name == v.Self {
			id = v.SelfID
		}
		if id != 0 {
			split.Clusters = append(split.Clusters, SplitCluster{name, id, uint32(weight)})
		}
	}
	for _, w := range o.Weights {
		if w.Weight > 0 {
			add(w.Cluster, w.Weight)
		}
	}
	order := o.Failover
	if split.Nearest {
		order = append([]string{v.Self}, v.Nearest...)
	}
	for _, name := range order {
		add(name, 0)
	}
	if len(split.Clusters) == 0 {
		return nil
	}
	return split
}
