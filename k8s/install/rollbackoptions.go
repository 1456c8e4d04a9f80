package install

import (
	"causeway/agent/api"
	"causeway/flow"
	"causeway/internal/installopt"
	"causeway/internal/version"
	"causeway/k8s/rollback"
	"slices"
)

var rejectedOptions = rollback.Loss{
	Feature: "new options", Fatal: true, Effect: "pods would not start, or not be replaced",
	Fix: "pass their defaults to clustermesh upgrade: 0, false or empty, unless its --help names another",
}

// rollbackLosses lists the options that must be reset before a rollback.
func (o *Options) rollbackLosses() (lost rollback.Losses) {
	if o.encryptsPods() {
		lost.Add(rollback.Loss{
			Feature: "encryption all in chained mode", Fatal: true,
			Effect: "its agents can neither encrypt within the cluster nor remove the BPF programs that do",
			Fix:    "upgrade with encryption inter-cluster first",
		}, "--encryption")
	}
	if o.Release != "" {
		if len(o.ExternalBackendCIDRs) > 0 {
			lost.Add(rollback.Loss{
				Feature: "external backends", Fatal: true, Effect: "peers lose them, and their forwarders stay on the nodes",
				Fix: "move their clients, and upgrade with an empty externalBackendCIDRs",
			}, "externalBackendCIDRs")
		}
		if o.Routing == api.RoutingHybrid {
			lost.Add(rollback.Loss{
				Feature: "native routing", Fatal: true,
				Effect: "its agents can neither receive untunneled pod traffic nor remove the BPF programs that do",
				Fix:    "upgrade with routing tunnel first",
			}, "routing")
		}
		if o.NodeCIDRs.Allocate {
			lost.Add(rollback.Loss{
				Feature: "node CIDR allocation", Effect: "new nodes get no pod CIDR",
				Fix: "let kube-controller-manager allocate them",
			}, "nodeCIDRs.allocate")
		}
		return lost // Helm resets the others.
	}
	for _, option := range installopt.All {
		if version.After(option.Since, rollback.Target) && option.IsSet(o) {
			lost.Add(rejectedOptions, "--"+option.Flag)
		}
	}
	if slices.ContainsFunc(slices.Concat(o.Flows.Export.Include, o.Flows.Export.Exclude), func(f flow.Filter) bool {
		return slices.Contains(f.Failures, flow.FailureUnresolved)
	}) {
		lost.Add(rejectedOptions, "the failure unresolved in a flow export filter")
	}
	return lost
}
