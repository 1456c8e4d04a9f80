package gitops

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"causeway/k8s/migrate/internal/lazy"
	"causeway/k8s/migrate/internal/placeholder"
)

// This file tells the clusters in one tree apart by their paths. In doubt, an object
// belongs to all of them, since a missing one could hide a blocker.

// layoutWords are in the paths of one cluster, and do not name it.
var layoutWords = strings.Fields(`addons ansible app applications apps argo argocd base bootstrap charts cilium
	cluster clusters cni common components config configs core default defaults flux gitops global helm helmfile
	helmrelease infra infrastructure json k8s kube kubernetes kustomization kustomize manifests network networking
	platform release shared system talos templates terraform values yaml yml`)

var separators = lazy.Regexp(`[^\pL\pN]+`)

func words(components ...string) []string {
	return strings.Fields(separators().ReplaceAllString(strings.ToLower(strings.Join(components, " ")), " "))
}

// nameAgainst returns the words of the first component in which a route differs from
// another, and that component's index. They are nil if those are about the layout.
func nameAgainst(route, other []string) (name []string, index int) {
	index = sharedPrefix(route, other)
	if index == len(route) {
		return nil, index
	}

	name = words(stem(route[index]))
	isLayout := func(word string) bool { return slices.Contains(layoutWords, word) }
	if !slices.ContainsFunc(name, func(word string) bool { return !isLayout(word) }) {
		return nil, index
	}

	// Of cluster-1, both words are needed.
	short := slices.DeleteFunc(slices.Clone(name), isLayout)
	if _, err := strconv.Atoi(short[0]); err == nil {
		return name[max(0, slices.Index(name, short[0])-1):], index
	}
	return short, index
}

// indexOf returns where some words first occur in others, or their number.
func indexOf(name, all []string) int {
	for i := range all {
		if len(name) > 0 && sharedPrefix(name, all[i:]) == len(name) {
			return i
		}
	}
	return len(all)
}

// owns reports whether an object's route does not name another installation before this one.
func (a *anchor) owns(o *object, all []*anchor) bool {
	if sharedPrefix(a.route, o.route) == len(o.route) {
		return true
	}

	for _, other := range all {
		theirs, fork := nameAgainst(other.route, a.route)
		ours, _ := nameAgainst(a.route, other.route)
		path := words(o.route[min(fork, sharedPrefix(o.route, a.route)):]...)

		theirIndex := indexOf(theirs, path)
		ourIndex := indexOf(ours, path)
		if theirIndex < ourIndex || (theirIndex == ourIndex && theirIndex < len(path) && len(theirs) > len(ours)) {
			return false
		}
	}
	return true
}

// supersedes returns the object that is deployed with the installation instead of another
// version of it, such as a copy for bootstrapping. That applies only to load balancer
// IPs: for any other kind, the version that is left out could hide a blocker.
func (a *anchor) supersedes(o *object, all []*object) *object {
	if o.kind() != "CiliumLoadBalancerIPPool" && o.kind() != "CiliumL2AnnouncementPolicy" {
		return nil
	}

	for _, other := range all {
		same := other.kind() == o.kind() && other.name() == o.name()
		if same && sharedPrefix(a.route, other.route) > sharedPrefix(a.route, o.route) {
			return other
		}
	}
	return nil
}

// nameInstallations gives each of several the name of its cluster, or else of its place.
func nameInstallations(all []Installation, anchors []*anchor) {
	if len(all) == 1 {
		return
	}

	clusterName := func(in Installation) string { return node{Data: in.Values}.Get("cluster.name").Text() }
	taken := map[string]bool{}
	for i, a := range anchors {
		name := clusterName(all[i])
		for j, in := range all {
			if placeholder.In(name) || (i != j && clusterName(in) == name) {
				name = ""
			}
		}

		name = cmp.Or(strings.Join(words(cmp.Or(name, a.place(anchors))), "-"), "cluster")
		all[i].Name = name
		for n := 2; taken[all[i].Name]; n++ {
			all[i].Name = name + "-" + strconv.Itoa(n)
		}
		taken[all[i].Name] = true
	}
}

// place returns the components in which a route differs from those of the others.
func (a *anchor) place(all []*anchor) string {
	var parts []string
	for i, component := range a.route {
		if slices.ContainsFunc(all, func(other *anchor) bool { return sharedPrefix(a.route, other.route) == i }) {
			parts = append(parts, stem(component))
		}
	}
	return strings.Join(parts, "-")
}
