package suggest

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"

	"causeway/identity"
	"causeway/observe/flow"
	"causeway/policy"
)

// nameLabels name an application, and partLabels an instance or part of it. Both
// are in the order in which their values make up a policy's name.
var (
	nameLabels = []string{"app.kubernetes.io/name", "app", "k8s-app", "name"}
	partLabels = []string{"app.kubernetes.io/instance", "app.kubernetes.io/component", "component", "tier"}
)

// volatileWords mark, as a word of a key's name, the labels that change with a
// release or between a workload's pods: pod-template-hash, helm.sh/chart,
// controller-uid, apps.kubernetes.io/pod-index and so on.
var volatileWords = []string{
	"hash", "revision", "generation", "version", "chart", "uid", "index", "commit", "sha", "build", "checksum",
	"timestamp",
}

// volatileNames are the names of other such keys, without a prefix.
var volatileNames = []string{"pod-name", "job-name", "managed-by", "heritage"}

// ignoredPrefixes start the keys that Causeway adds to an identity, and those that
// Kubernetes copies from the pod's node.
var ignoredPrefixes = []string{
	"io.cilium.", "io.kubernetes.pod.", identity.PortLabels, policy.OmittedLabel, "topology.kubernetes.io/",
}

// generatedValue matches digests, UUIDs, Unix times and version numbers.
var generatedValue = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`[0-9a-f]{12}|\d{8}|^[0-9a-f]{7,}$|\d+\.\d+\.\d+`)
})

func isStable(key, value string) bool {
	if slices.Contains(nameLabels, key) || slices.Contains(partLabels, key) {
		return true
	}
	name := strings.ToLower(key[strings.LastIndexByte(key, '/')+1:])
	for word := range strings.FieldsFuncSeq(name, func(r rune) bool { return r == '-' || r == '_' || r == '.' }) {
		if slices.Contains(volatileWords, word) {
			return false
		}
	}
	return !slices.Contains(volatileNames, name) && !generatedValue().MatchString(value) &&
		!slices.ContainsFunc(ignoredPrefixes, func(prefix string) bool { return strings.HasPrefix(key, prefix) })
}

// podSet is the pods of a namespace that have the same stable labels.
type podSet struct {
	key                string
	cluster, namespace string
	labels             identity.Labels
	// owners has the names of some of the pods' controllers.
	owners []string
}

// podSetOf returns the set of a pod, or nil if the record does not identify it. A
// new set is not stored until an edge refers to it.
func (c *Collector) podSetOf(who *flow.Who) *podSet {
	if who.Cluster == "" || len(who.Labels) == 0 {
		return nil
	}
	labels := identity.Labels{}
	for key, value := range who.Labels {
		if isStable(key, value) {
			labels[key] = value
		}
	}
	// Other CNI plugins, which may enforce a NetworkPolicy, do not know this label.
	if account := who.Labels[policy.ServiceAccountLabel]; account != "" && len(labels) == 0 && c.cilium() {
		labels[policy.ServiceAccountLabel] = account
	}
	key := who.Cluster + "/" + who.Namespace + "/" + labels.String()
	if known := c.pods[key]; known != nil && maps.Equal(known.labels, labels) {
		return known
	}
	place := identity.Labels{policy.ClusterLabel: who.Cluster, identity.NamespaceLabel: who.Namespace}
	if identity.CheckLabels(place) != nil || (len(labels) > 0 && identity.CheckLabels(labels) != nil) {
		return nil
	}
	return &podSet{key: key, cluster: who.Cluster, namespace: who.Namespace, labels: labels}
}

func (c *Collector) cilium() bool { return c.o.Kind == policy.KindCilium }

// identifying returns the labels that name the pods' application, or nil.
func (s *podSet) identifying() identity.Labels {
	if !slices.ContainsFunc(nameLabels, func(key string) bool { return s.labels[key] != "" }) {
		return nil
	}
	labels := maps.Clone(s.labels)
	maps.DeleteFunc(labels, func(key, _ string) bool {
		return !slices.Contains(nameLabels, key) && !slices.Contains(partLabels, key)
	})
	return labels
}

// workload returns the same key for the sets that one controller owns.
func (s *podSet) workload() string {
	if len(s.owners) == 0 {
		return s.key
	}
	return s.owners[0] + " " + s.identifying().String()
}

// selector selects pods in one namespace of one cluster.
type selector struct {
	cluster, namespace string
	labels             identity.Labels
	// owners are the controllers that it is meant for. others are the observed pods
	// that it matches besides, although they have a selector of their own.
	owners, others []string
}

func (s *selector) String() string {
	return s.cluster + "/" + s.namespace + "/" + cmp.Or(s.labels.String(), "*")
}

func (s *selector) matches(pods *podSet) bool {
	return len(s.labels) == 0 || pods.labels.Matches(s.labels)
}

// chooseSelectors returns each set's selector. Equal selectors are one value.
// Pods without a stable label are selected by their service account in a CiliumNetworkPolicy,
// and otherwise by their namespace.
func chooseSelectors(all map[string]*podSet) map[*podSet]*selector {
	namespaces := map[[2]string][]*podSet{}
	for _, key := range slices.Sorted(maps.Keys(all)) {
		place := [2]string{all[key].cluster, all[key].namespace}
		namespaces[place] = append(namespaces[place], all[key])
	}
	chosen := map[*podSet]*selector{}
	for _, sets := range namespaces {
		chooseInNamespace(sets, chosen)
	}
	return chosen
}

func chooseInNamespace(sets []*podSet, chosen map[*podSet]*selector) {
	workloads := map[string][]*podSet{}
	selectors := map[string]*selector{}
	for _, s := range sets {
		workloads[s.workload()] = append(workloads[s.workload()], s)
	}
	for _, members := range workloads {
		shared := workloadLabels(members, sets)
		for _, m := range members {
			s := &selector{cluster: m.cluster, namespace: m.namespace, labels: shared}
			if len(shared) == 0 {
				s.labels = m.labels
			}
			s = cmp.Or(selectors[s.String()], s)
			selectors[s.String()] = s
			chosen[m] = s
			for _, owner := range m.owners {
				s.owners = keepLowest(s.owners, owner, maxListed+1, strings.Compare)
			}
		}
	}
	for _, s := range selectors {
		for _, other := range sets {
			if chosen[other] != s && s.matches(other) {
				s.others = keepLowest(s.others, chosen[other].String(), maxListed+1, strings.Compare)
			}
		}
	}
}

// workloadLabels returns the labels that name a workload's application. An unknown
// label may change with the next rollout, so the others are added only if those
// are missing, or also match another workload among all.
func workloadLabels(members, all []*podSet) identity.Labels {
	labels := members[0].identifying()
	ambiguous := func(s *podSet) bool { return s.labels.Matches(labels) && !slices.Contains(members, s) }
	if labels != nil && !slices.ContainsFunc(all, ambiguous) {
		return labels
	}
	common := maps.Clone(members[0].labels)
	for _, m := range members {
		maps.DeleteFunc(common, func(key, value string) bool { return !m.labels.Matches(map[string]string{key: value}) })
	}
	return common
}
