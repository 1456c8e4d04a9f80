package lb

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"causeway/internal/clusterlabels"
	"causeway/internal/phrase"
)

// Mistake is an annotation that is valid, but probably does not do what its author meant.
type Mistake struct {
	// ID is one of the Mistake constants, and Message includes the fix.
	ID      string `json:"id"`
	Message string `json:"message"`
}

// Kinds of [Mistake]. They stay the same across releases.
const (
	MistakeUnknownCluster  = "unknown-cluster"
	MistakeUnknownLabel    = "unknown-label"
	MistakeOrdersDiffer    = "orders-differ"
	MistakeBoundaryDiffers = "boundary-differs"
	MistakeNoEffect        = "no-effect"
)

// Surroundings is what [Mistakes] needs to know besides the declarations.
type Surroundings struct {
	// Labels has this cluster and all its peers. Trusted omits the labels that peers
	// announce, which no boundary uses.
	Labels, Trusted Fleet
	// Routed means that a route sends requests to the service.
	Routed bool
}

// Mistakes checks the annotations of cluster self's declaration, and compares them with
// the peers'. surroundings is called only if there is something to check.
func Mistakes(self string, declared []Service, surroundings func() Surroundings) []Mistake {
	v := ServiceView{Self: self, Declared: declared}
	own := v.local()
	if own == nil {
		return nil
	}

	annotations, _ := v.routedAnnotations(own)
	c := mistakeCheck{own: own, annotations: annotations}
	if _, derived := own.DerivedOf(); !derived {
		c.peers = slices.DeleteFunc(byID(v.participants()), func(s *Service) bool {
			return s == own
		})
	}

	c.compareOrders()
	c.compareBoundaries()
	if !slices.ContainsFunc(slices.Collect(maps.Keys(annotations)), isBalancingSetting) {
		return c.found
	}

	// Invalid annotations are reported where they are applied.
	options, err := parseL7(annotations, AffinityNone)
	if err != nil {
		return c.found
	}
	c.options = options
	c.Surroundings = surroundings()

	if own.Global {
		c.checkNames()
		c.checkLabels()
	}
	c.checkEffects()
	return c.found
}

// clusterSettings choose among clusters, besides the affinity.
var clusterSettings = []string{AnnotationClusters, AnnotationFailover, AnnotationPrefer, AnnotationOnlyClusters}

func isBalancingSetting(key string) bool {
	return isProxySetting(key) || key == AnnotationMinReady || slices.Contains(clusterSettings, key)
}

// isProxySetting reports whether an annotation applies only to what a proxy balances.
func isProxySetting(key string) bool {
	return key == AnnotationL7Algorithm || (l7Annotations[key] != nil && strings.HasPrefix(key, "causeway.io/l7-"))
}

type mistakeCheck struct {
	Surroundings
	own         *Service
	peers       []*Service
	annotations map[string]string
	options     L7Options
	found       []Mistake
}

func (c *mistakeCheck) add(id, format string, args ...any) {
	c.found = append(c.found, Mistake{id, fmt.Sprintf(format, args...)})
}

func (c *mistakeCheck) has(key string) bool {
	_, ok := c.annotations[key]
	return ok
}

func (c *mistakeCheck) boundary() []selectorTerm {
	terms, _ := OnlyClusters(c.annotations).parse() // An invalid one is reported elsewhere.
	return terms
}

func (c *mistakeCheck) checkNames() {
	named := map[string][]string{AnnotationFailover: c.options.Failover}
	for _, w := range c.options.Weights {
		named[AnnotationClusters] = append(named[AnnotationClusters], w.Cluster)
	}

	for _, t := range c.boundary() {
		if t.key == clusterlabels.LabelCluster {
			named[AnnotationOnlyClusters] = append(named[AnnotationOnlyClusters], t.values...)
		}
	}

	for _, key := range clusterSettings {
		unknown := slices.DeleteFunc(slices.Clone(named[key]), func(name string) bool {
			_, known := c.Labels[name]
			return known
		})
		if len(unknown) > 0 {
			c.add(MistakeUnknownCluster, "annotation %s names %s, which matches no cluster here (%s): "+
				"correct the name, or connect that cluster", key, shortList(unknown), shortList(slices.Sorted(maps.Keys(c.Labels))))
		}
	}
}

func (c *mistakeCheck) checkLabels() {
	for _, key := range c.options.Prefer {
		if c.Labels.label(c.own.Cluster, key) == "" {
			c.add(MistakeUnknownLabel, "annotation %s names the label %s, which %s does not have, so it is skipped: "+
				"correct the key, or label the cluster", AnnotationPrefer, key, c.own.Cluster)
		}
	}

	for _, t := range c.boundary() {
		labeled := slices.ContainsFunc(slices.Collect(maps.Keys(c.Trusted)), func(cluster string) bool {
			return c.Trusted.label(cluster, t.key) != ""
		})
		if !labeled {
			c.add(MistakeUnknownLabel, "annotation %s names the label %s, which no cluster has been assigned, so it "+
				"admits none: correct the key, or see clustermesh peers", AnnotationOnlyClusters, t.key)
		}
	}
}

// compareOrders finds what makes two clusters active. Each cluster's clients follow its
// own declaration.
func (c *mistakeCheck) compareOrders() {
	var ours L7Options
	_ = parseFailover(&ours, c.annotations[AnnotationFailover]) // It is then empty.
	order := ours.Failover
	ownStrict := c.annotations[AnnotationFailoverStrict] == "true"

	for _, peer := range c.peers {
		var theirs L7Options
		_ = parseFailover(&theirs, peer.Annotations[AnnotationFailover]) // It is then empty.
		strict := peer.Annotations[AnnotationFailoverStrict] == "true"

		switch first, second, contradicts := contradiction(order, theirs.Failover); {
		case contradicts:
			c.add(MistakeOrdersDiffer, "annotation %s puts %s before %s, but the Service in %s puts %[3]s first, so both "+
				"are active: use one order everywhere, or %[5]s: local if that is intended",
				AnnotationFailover, first, second, peer.Cluster, AnnotationAffinity)
		case ownStrict && !strict:
			c.add(MistakeOrdersDiffer, "annotation %s does not bind the clients in %s, whose Service lacks it: add it there",
				AnnotationFailoverStrict, peer.Cluster)
		case strict && !ownStrict:
			c.add(MistakeOrdersDiffer, "the Service in %s has %s, which does not bind the clients in %s: add it here too",
				peer.Cluster, AnnotationFailoverStrict, c.own.Cluster)
		}
	}
}

// contradiction returns two clusters that a has in this order, and b in the other.
// Unlisted clusters come last.
func contradiction(a, b []string) (first, second string, found bool) {
	position := func(order []string, cluster string) int {
		if i := slices.Index(order, cluster); i >= 0 {
			return i
		}
		return len(order)
	}

	for i, first := range a {
		for _, second := range b[:position(b, first)] {
			if position(a, second) > i {
				return first, second, true
			}
		}
	}
	return "", "", false
}

func (c *mistakeCheck) compareBoundaries() {
	var differing []string
	bounded := c.has(AnnotationOnlyClusters)
	for _, peer := range c.peers {
		if (OnlyClusters(peer.Annotations) != "") != bounded {
			differing = append(differing, peer.Cluster)
		}
	}

	switch {
	case len(differing) == 0:
	case bounded:
		c.add(MistakeBoundaryDiffers, "annotation %s does not bind the clients in %s, whose Service lacks it: add it there",
			AnnotationOnlyClusters, shortList(differing))
	default:
		c.add(MistakeBoundaryDiffers, "the Service in %s has %s, which does not bind the clients in %s: add it here too",
			shortList(differing), AnnotationOnlyClusters, c.own.Cluster)
	}
}

func (c *mistakeCheck) checkEffects() {
	// useless reports those of some annotations that are set.
	useless := func(reason string, keys ...string) {
		keys = slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return !c.has(key) })
		switch len(keys) {
		case 0:
		case 1:
			c.add(MistakeNoEffect, "annotation %s has no effect %s", keys[0], reason)
		default:
			c.add(MistakeNoEffect, "annotations %s have no effect %s", strings.Join(keys, ", "), reason)
		}
	}

	if !c.own.Global {
		useless("without "+AnnotationGlobal+`: "true"`, AnnotationClusters, AnnotationFailover, AnnotationPrefer)
	}

	if c.own.Annotations[AnnotationL7] != "enabled" && c.annotations[AnnotationL7] != "enabled" && !c.Routed {
		settings := slices.DeleteFunc(slices.Sorted(maps.Keys(c.annotations)), func(key string) bool {
			return !isProxySetting(key)
		})
		useless("without "+AnnotationL7+": enabled, or a route to the Service", settings...)
		return
	}

	o := &c.options
	ranked := len(o.Weights)+len(o.Failover)+len(o.Prefer) > 0 ||
		(c.has(AnnotationAffinity) && Affinity(c.annotations[AnnotationAffinity]) != AffinityNone)
	if o.Algorithm == LeastLatency && !ranked {
		useless("with least_latency alone: add "+AnnotationAffinity+": local", AnnotationMinReady)
	}
	if o.OutlierFailures == 0 {
		useless("while "+AnnotationL7OutlierFailures+` is "0"`, AnnotationL7EjectFor, AnnotationL7MaxEjected)
	}
	if o.Retries == 0 {
		useless("while "+AnnotationL7Retries+` is "0"`, AnnotationL7RetryOn, AnnotationL7RetryBudget)
	}
}

// shortList joins the first few names.
func shortList(names []string) string {
	const most = 8
	return phrase.Some(names, most)
}
