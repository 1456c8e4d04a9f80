package policies

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/policy"
	"causeway/policy/manifest"
)

// This file closes the pods behind authenticated Service ports, and reports where that fails.

// podGuard is a row's guard with the policy that enforces it. It is immutable.
type podGuard struct {
	routing.PodGuard
	policy *policy.Policy
}

// guardSet holds the cluster's guards by version.
type guardSet map[string]*podGuard

// updateGuards returns the guards of the rows, and reuses those of before. proxies are the addresses
// that are admitted without a mark, and must be the same as for before.
func updateGuards(v view, rows map[routing.ID][]routing.PodGuard, before guardSet, proxies []netip.Addr) guardSet {
	now := guardSet{}
	for _, guards := range rows {
		for _, g := range guards {
			version := g.Version()
			now[version] = before[version]
			if now[version] == nil {
				now[version] = &podGuard{g, guardPolicy(v.cluster, g, proxies)}
			}
		}
	}
	return now
}

func guardPolicy(cluster string, g routing.PodGuard, proxies []netip.Addr) *policy.Policy {
	namespace := g.Service.Namespace
	p := &policy.Policy{Ref: policy.Ref{Cluster: cluster, Kind: policy.KindService, Namespace: namespace, Name: g.Service.Name}}
	if len(g.Selector) == 0 {
		return p
	}

	direct, _ := manifest.DirectClients(cluster, namespace, g.Direct) // The controller has checked them.
	for _, a := range proxies {
		direct = append(direct, policy.Peer{Block: hostPrefix(a)})
	}

	var guards []policy.Guard
	protocol := policy.Protocols[string(g.Protocol)]
	if g.TargetName != "" {
		guards = append(guards, policy.Guard{Port: policy.Port{Protocol: protocol, Name: g.TargetName}, Direct: direct})
	}
	if g.Target != 0 || g.TargetName == "" {
		guards = append(guards, policy.Guard{Port: policy.Port{Protocol: protocol, First: g.Target, Last: g.Target}, Direct: direct})
	}

	p.Specs = []policy.Spec{{
		Subject: policy.Equals(g.Selector).And(policy.Is(identity.NamespaceLabel, namespace)),
		Guards:  guards,
	}}
	return p
}

// noteGuards follows a row of routes.
func (e *enforcer) noteGuards(row *routing.Route, gone bool) {
	if _, had := e.guardRows[row.ID]; !had && (gone || len(row.PodGuards) == 0) {
		return
	}

	delete(e.guardRows, row.ID)
	if !gone && len(row.PodGuards) > 0 {
		e.guardRows[row.ID] = row.PodGuards
	}
	e.changed.guards = true
}

// syncGuards marks the catalog as changed if its guards have.
func (e *enforcer) syncGuards(v view) {
	before := e.catalog.guards
	if e.unmarked.update(v, len(e.guardRows) > 0, e.changed.referred[policy.KindNode]) {
		before = nil
		e.changed.guards = true
	}
	if !e.changed.guards {
		return
	}

	now := updateGuards(v, e.guardRows, before, e.unmarked.addresses)
	e.changed.catalog = e.changed.catalog || !maps.Equal(now, e.catalog.guards)
	e.catalog.guards = now
}

// addLabels adds the label keys that the guards refer to.
func (s guardSet) addLabels(keys map[string]bool) {
	for _, g := range s {
		if g.TargetName != "" {
			keys[identity.PortLabels+g.TargetName] = true
		}
		for _, spec := range g.policy.Specs {
			for _, r := range spec.Subject {
				keys[r.Key] = true
			}
			for _, peer := range spec.Guards[0].Direct {
				for _, r := range peer.Pods {
					keys[r.Key] = true
				}
			}
		}
	}
}

// authenticates reports whether this cluster's proxies mark their connections for a port as checked.
func (v view) authenticates(port routing.ServicePort) bool {
	for row := range v.GatewayRoutes.All(v.read) {
		if slices.Contains(row.Object.AuthenticatedPorts(), port) {
			return true
		}
	}
	return false
}

// guardReporter keeps the last report while nothing that it depends on has changed.
type guardReporter struct {
	applied        *snapshot
	backends, pods statedb.Revision
	last           routing.GuardReport
}

func (r *guardReporter) report(now *snapshot, v view) routing.GuardReport {
	backends := v.Backends.Revision(v.read)
	pods := v.Endpoints.Revision(v.read)
	if now != r.applied || backends != r.backends || pods != r.pods {
		*r = guardReporter{now, backends, pods, now.guardReport(v)}
	}
	return r.last
}

// guardReport returns what the node does about the guards of a snapshot.
func (f *snapshot) guardReport(v view) (r routing.GuardReport) {
	if len(f.guards) == 0 {
		return r
	}

	pods := map[netip.Addr]*identity.Endpoint{}
	for ep := range withPrefix(v, v.Endpoints, "") {
		pods[ep.Address], pods[ep.Address6] = ep, ep
	}

	r = routing.GuardReport{Guards: slices.Sorted(maps.Keys(f.guards)), Unguarded: map[string]string{}}
	for version, g := range f.guards {
		for b := range v.EachBackendFrom(v.read, v.cluster, g.Service) {
			if why := f.whyUnguarded(v, g, b, pods[b.Address]); why != "" {
				r.Unguarded[version] = why
				break
			}
		}
	}
	return r
}

// whyUnguarded says how clients can reach one of the cluster's backends directly. It returns "" if
// they cannot, or if that is another node's to tell. pod is the local one at its address, or nil.
func (f *snapshot) whyUnguarded(v view, g *podGuard, b lb.Backend, pod *identity.Endpoint) string {
	i := slices.IndexFunc(b.Ports, func(p lb.BackendPort) bool {
		return p.Protocol == g.Protocol && cmp.Or(p.Name, g.Port) == g.Port && (p.Name != "" || isNumber(g.Port))
	})
	switch {
	case i < 0, b.Node != v.node && b.Node != "", b.Terminating && pod == nil:
		return ""
	case len(g.Selector) == 0:
		return "the Service has no selector, so clients can connect to its backends directly: give it one"
	case pod == nil:
		return fmt.Sprintf("clients can connect to the backend %s directly, because it is not in the pod network: "+
			"use a firewall for it", b.Address)
	case f.unenforced[pod.ID()] != nil:
		return f.unenforced[pod.ID()].Error()
	}

	end := v.pod(v.cluster, pod.Labels)
	spec := &g.policy.Specs[0]
	switch {
	case !spec.About(&end) || !spec.Guards[0].Covers(&end, policy.Protocols[string(g.Protocol)], b.Ports[i].Port):
		return fmt.Sprintf("clients can connect to pod %s directly, because its identity lacks the Service's labels or port",
			pod.ID())
	case f.primary == ciliumPrimary:
		return "Cilium delivers this cluster's own packets to the pods, so only their replies can be stopped: " +
			"close the port with a CiliumNetworkPolicy too"
	case f.admitsUnmarked:
		return unmarkedMessage
	}
	return ""
}

func isNumber(text string) bool {
	_, err := strconv.Atoi(text)
	return err == nil
}
