// Package mismatch finds the differences between clusters that leave a global
// Service without backends.
//
// It reads only what peers have published to this cluster. What their scopes hide
// looks like a missing Service, so the messages name both possibilities. It does
// no I/O.
package mismatch

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"

	"causeway/internal/l4"
	"causeway/lb"
	"causeway/observe/api"
)

// Service is one cluster's knowledge of a Service.
type Service struct {
	// Self is that cluster.
	Self     string
	Declared []lb.Service
	Targets  iter.Seq[lb.Target]
	// Peers and Namesakes are called only for a Service without backends. Namesakes
	// returns the peers' shared Services that have its name in another namespace,
	// and that Self does not declare.
	Peers     func() []api.Peer
	Namesakes func() []lb.Service
}

// Find returns the mismatch, or nil. A Service whose pods are merely not ready has
// none.
func Find(s Service) *api.Mismatch {
	own := lb.ServiceView{Declared: s.Declared}.Of(s.Self)
	if own == nil {
		return nil
	}
	peers := slices.DeleteFunc(slices.Clone(s.Declared), func(d lb.Service) bool { return d.Cluster == s.Self })
	if !own.Global {
		if global := clusters(peers, func(d lb.Service) bool { return d.Global }); global != "" {
			return notGlobal(global, s.Self)
		}
		return nil
	}
	wanted := portsOf(own)
	unserved, example := s.unserved(wanted)
	if len(unserved) == 0 {
		return nil
	}
	m := differs(own, peers, unserved[0], example)
	if m == nil && len(example) == 0 {
		m = s.notOffered(own, peers)
	}
	if m != nil {
		m.Failing = len(unserved) == len(wanted)
	}
	return m
}

func found(id, format string, args ...any) *api.Mismatch {
	return &api.Mismatch{ID: id, Message: fmt.Sprintf(format, args...)}
}

func notGlobal(global, local string) *api.Mismatch {
	return found(api.MismatchNotGlobal, "the Service is global in %s, but not in %s: add the annotation %s: \"true\" there too",
		global, local, lb.AnnotationGlobal)
}

// port is what a frontend needs backends for. A headless Service has no family.
type port struct {
	lb.ServicePort
	family lb.Family
}

func portsOf(s *lb.Service) (all []port) {
	for _, p := range s.Ports {
		for _, ip := range s.ClusterIPs {
			all = append(all, port{p, lb.FamilyOf(ip)})
		}
		if len(s.ClusterIPs) == 0 {
			all = append(all, port{p, 0})
		}
	}
	return all
}

func keyOf(p lb.ServicePort) string { return cmp.Or(p.Name, strconv.Itoa(int(p.Port))) }

func (p port) is(key string, protocol l4.Protocol) bool {
	return key == keyOf(p.ServicePort) && protocol == p.Protocol
}

// unserved returns the ports without a target. If there are any, it also returns a
// target of each cluster that has one.
func (s Service) unserved(wanted []port) (ports []port, example map[string]lb.Target) {
	ports = slices.Clone(wanted)
	example = map[string]lb.Target{}
	for t := range s.Targets {
		ports = slices.DeleteFunc(ports, func(p port) bool {
			return p.is(t.Port.Port, t.Port.Protocol) && cmp.Or(p.family, t.Port.Family) == t.Port.Family
		})
		example[t.Cluster] = t
		if len(ports) == 0 {
			break
		}
	}
	return ports, example
}

// differs explains why a peer's backends do not serve a port.
func differs(own *lb.Service, peers []lb.Service, p port, example map[string]lb.Target) *api.Mismatch {
	for _, peer := range peers {
		t, hasBackends := example[peer.Cluster]
		switch {
		case !hasBackends:
		case !slices.ContainsFunc(peer.Ports, func(q lb.ServicePort) bool { return p.is(keyOf(q), q.Protocol) }):
			return found(api.MismatchPorts, "port %s of %s has no backend, because %s declares only %s: "+
				"give it the same name and protocol in both, or the same number if it has no name",
				portNames(p.ServicePort), own.Cluster, peer.Cluster, portNames(peer.Ports...))
		case p.family != 0 && p.family != t.Port.Family && len(peer.ClusterIPs) < 2:
			return familyDiffers(own.Cluster, p.family, peer.Cluster, t.Port.Family)
		}
	}
	return nil
}

func familyDiffers(self string, wanted lb.Family, peer string, offered lb.Family) *api.Mismatch {
	return found(api.MismatchIPFamily, "it has an %s cluster IP in %s, but the backends in %s are %s only: "+
		"give it the same ipFamilies in both", wanted, self, peer, offered)
}

func portNames(ports ...lb.ServicePort) string {
	var names []string
	for _, p := range ports {
		names = append(names, lb.ExportPort{Name: p.Name, Protocol: p.Protocol, Port: p.Port}.String())
	}
	return strings.Join(names, ", ")
}

// notOffered explains why no peer's backends have arrived.
func (s Service) notOffered(own *lb.Service, peers []lb.Service) *api.Mismatch {
	if in := clusters(peers, func(d lb.Service) bool { return d.Unexported }); in != "" {
		return found(api.MismatchNotExported, "%s has backends that it cannot export, such as external ones that are "+
			"not allowed or do not respond: troubleshoot the Service there to see why", in)
	}
	// Unready pods, a boundary and an access control have better explanations.
	if own.Annotations[lb.AnnotationOnlyClusters] != "" ||
		slices.ContainsFunc(s.Declared, func(d lb.Service) bool { return d.Unready > 0 || (d.Shared && d.HasControls()) }) {
		return nil
	}
	// Backends of a family that this cluster lacks may not be among the targets.
	for _, peer := range peers {
		if peer.Shared && len(own.ClusterIPs) == 1 && len(peer.ClusterIPs) == 1 &&
			own.ClusterIPs[0].Is4() != peer.ClusterIPs[0].Is4() {
			return familyDiffers(own.Cluster, lb.FamilyOf(own.ClusterIPs[0]), peer.Cluster, lb.FamilyOf(peer.ClusterIPs[0]))
		}
	}
	if _, derived := own.DerivedOf(); derived { // Clusters that only import it do not share it.
		return nil
	}
	used := clusters(s.Declared, func(d lb.Service) bool { return d.Shared || d.Cluster == s.Self })
	if in := clusters(peers, func(d lb.Service) bool { return d.Global && !d.Shared }); in != "" {
		return found(api.MismatchNotShared, "no backend is ready in %s, and %s does not share its backends: "+
			"remove %s: \"false\" there, or check the pods in %[1]s", used, in, lb.AnnotationShared)
	}
	if in := clusters(peers, func(d lb.Service) bool { return !d.Global }); in != "" {
		return notGlobal(used, in)
	}
	if len(peers) > 0 {
		return nil
	}
	return s.alone(own.Name)
}

// alone explains a Service that no peer declares.
func (s Service) alone(name lb.Name) *api.Mismatch {
	var asked, excluded []string
	for _, p := range s.Peers() {
		switch {
		case p.State != "connected": // It may have the Service.
		case p.Scope.Import.Has(name.Namespace):
			asked = append(asked, p.Name)
		default:
			excluded = append(excluded, p.Name)
		}
	}
	start := "no backend is ready in " + s.Self + ", and "
	if others := s.Namesakes(); len(others) > 0 && slices.Contains(asked, others[0].Cluster) {
		return found(api.MismatchNamespace, "%sno peer declares %s, but %s has %s: if that is the same Service, "+
			"use the same namespace in both", start, name, others[0].Cluster, others[0].Name)
	}
	scoped := fmt.Sprintf("the import scope for %s excludes namespace %s: if the pods are there, add it with "+
		"clustermesh peers set-scope, or in the Peering", strings.Join(excluded, ", "), name.Namespace)
	switch {
	case asked != nil:
		m := found(api.MismatchNotGlobal, "%sno peer declares it as global (connected: %s): where its pods are, it needs "+
			"the annotation %s: \"true\" and an export scope that includes namespace %s",
			start, strings.Join(asked, ", "), lb.AnnotationGlobal, name.Namespace)
		if excluded != nil {
			m.Message += "; also, " + scoped
		}
		return m
	case excluded != nil:
		return found(api.MismatchScope, "%s%s", start, scoped)
	}
	return nil
}

// clusters lists those whose declaration meets a condition.
func clusters(declared []lb.Service, meets func(lb.Service) bool) string {
	var names []string
	for _, d := range declared {
		if meets(d) {
			names = append(names, d.Cluster)
		}
	}
	return strings.Join(names, ", ")
}
