package lb

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Import is a multi-cluster service merged from all its exports. It holds the
// contents of a ServiceImport, except the per-cluster IPs.
type Import struct {
	// Export has the union of all ports. The oldest export wins port conflicts
	// and supplies the other fields.
	Export
	// Clusters lists the exporting clusters, sorted by name.
	Clusters []string
	// Conflicts lists the disagreements between the exports.
	Conflicts []ExportConflict
}

// ExportConflict is a disagreement between clusters' exports of a service.
type ExportConflict struct {
	// Reason is the ServiceExport condition reason, such as PortConflict.
	Reason string
	// Message describes the clusters' values and which takes precedence.
	Message string
}

// MergeExports merges the exports of one service, keyed by cluster name, as
// KEP-1645 specifies. exports must not be empty.
func MergeExports(exports map[string]Export) Import {
	// The oldest export wins conflicts. Names break ties, so that all clusters agree.
	clusters := slices.SortedFunc(maps.Keys(exports), func(a, b string) int {
		return cmp.Or(cmp.Compare(exports[a].Since, exports[b].Since), cmp.Compare(a, b))
	})
	first := clusters[0]
	merged := Import{Export: exports[first], Clusters: slices.Sorted(maps.Keys(exports))}
	merged.Ports = nil
	var ports []string
	var only ClusterSelector // Any cluster can claim the oldest export, so all boundaries apply.
	for _, cluster := range clusters {
		ports = append(ports, merged.addPorts(cluster, exports[cluster].Ports, exports[first].Ports)...)
		only = only.And(OnlyClusters(exports[cluster].Annotations))
	}

	_, rejected := ValidAnnotations(balancingAnnotations(merged.Annotations))
	if slices.ContainsFunc(rejected, Rejection.Closes) {
		only = NoClusters
	}

	merged.Annotations = WithOnlyClusters(merged.Annotations, only)
	conflict := func(reason string, sentences ...string) {
		if len(sentences) > 0 {
			merged.Conflicts = append(merged.Conflicts, ExportConflict{reason, strings.Join(sentences, "; ")})
		}
	}
	conflict("PortConflict", ports...)
	for _, property := range exportProperties {
		want := property.of(exports[first])
		for _, cluster := range clusters[1:] {
			if has := property.of(exports[cluster]); has != want && has != "" && want != "" {
				conflict(property.reason, fmt.Sprintf(
					"%s: cluster %s has %s, but cluster %s has %s; the older export, from %s, takes precedence",
					property.name, cluster, has, first, want, first))
				break // one example is enough
			}
		}
	}
	return merged
}

// addPorts adds the ports that do not clash with those already merged. It
// returns a message for each difference from first, the oldest export's ports.
func (i *Import) addPorts(cluster string, ports, first []ExportPort) (conflicts []string) {
	for _, p := range ports {
		at := slices.IndexFunc(i.Ports, p.clashes)
		switch {
		case at >= 0 && i.Ports[at].serves(p) && i.Ports[at].AppProtocol != p.AppProtocol:
			conflicts = append(conflicts,
				fmt.Sprintf("appProtocol %q of port %s in cluster %s is ignored because an older export has %q",
					p.AppProtocol, p, cluster, i.Ports[at].AppProtocol))
		case at >= 0 && i.Ports[at].serves(p):

		// An older export has the same port.
		case at >= 0:
			conflicts = append(conflicts,
				fmt.Sprintf("port %s of cluster %s is not served because an older export has %s",
					p, cluster, i.Ports[at]))
		case len(i.Ports) == MaxPorts:
			conflicts = append(conflicts,
				fmt.Sprintf("port %s of cluster %s is not served because the limit is %d ports", p, cluster, MaxPorts))
		default:
			i.Ports = append(i.Ports, p)
			if !slices.Contains(first, p) {
				conflicts = append(conflicts,
					fmt.Sprintf("port %s is served by %s but not by all clusters", p, cluster))
			}
		}
	}

	for _, p := range first {
		if !slices.ContainsFunc(ports, p.clashes) {
			conflicts = append(conflicts, fmt.Sprintf("port %s is not served by cluster %s",
				p, cluster))
		}
	}
	return conflicts
}

// serves reports whether port p of a multi-cluster service uses the backends of
// a cluster that exports q.
func (p ExportPort) serves(q ExportPort) bool {
	return p.Name == q.Name && p.Protocol == q.Protocol && p.Port == q.Port
}

// exportProperties are the properties that the oldest export decides. The result of
// the of function is both compared and shown to users; "" conflicts with nothing.
var exportProperties = []struct {
	reason, name string
	of           func(Export) string
}{
	{"TypeConflict", "type", func(e Export) string {
		if e.Headless {
			return "headless"
		}
		return "not headless"
	}},
	{"SessionAffinityConflict", "session affinity", func(e Export) string {
		if e.SessionAffinity == 0 {
			return "None"
		}
		return "ClientIP"
	}},
	{"SessionAffinityConfigConflict", "session affinity timeout", func(e Export) string {
		if e.SessionAffinity == 0 {
			return ""
		}
		return fmt.Sprintf("%d s", e.SessionAffinity)
	}},
	{
		"InternalTrafficPolicyConflict", "internal traffic policy",
		func(e Export) string { return cmp.Or(e.InternalTrafficPolicy, "Cluster") },
	},
	{
		"TrafficDistributionConflict", "traffic distribution",
		func(e Export) string { return cmp.Or(e.TrafficDistribution, "none") },
	},
	{
		"IPFamilyConflict", "IP families",
		func(e Export) string { return fmt.Sprint(slices.Sorted(slices.Values(e.Families))) },
	},
	{"LabelsConflict", "exported labels", func(e Export) string { return fmt.Sprint(e.Labels) }},
	{"AnnotationsConflict", "exported annotations", func(e Export) string { return fmt.Sprint(e.Annotations) }},
}

// ExportedBackends returns the backends in derived's cluster that serve the
// multi-cluster service. Each keeps only the ports that the cluster exports
// with the same name, protocol and number as the derived Service.
func ExportedBackends(derived *Service, backends []Backend) (serving []Backend) {
	export, exports := derived.Export()
	if !exports {
		return nil
	}

	for _, b := range backends {
		if b.Cluster != derived.Cluster {
			continue
		}

		listens := b.Ports
		b.Ports = nil
		for _, l := range listens {
			i := slices.IndexFunc(export.Ports, func(p ExportPort) bool {
				return p.Name == l.Name && p.Protocol == l.Protocol
			})
			if i >= 0 && slices.ContainsFunc(derived.Ports, func(d ServicePort) bool {
				return export.Ports[i].serves(ExportPort{Name: d.Name, Protocol: d.Protocol, Port: d.Port})
			}) {
				b.Ports = append(b.Ports, l)
			}
		}

		if len(b.Ports) > 0 || derived.Headless { // a headless service needs no ports
			serving = append(serving, b)
		}
	}
	return serving
}
