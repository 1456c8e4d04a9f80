package connectivity

import (
	"slices"
	"strings"

	"causeway/observe/diagnose/connectivity/probe"
)

// Likely causes and their fixes, with the placeholders of [pair.expand].
const (
	notLearned = "{from} does not receive the state of {to}, or that node's agent has not attached the pod: " +
		"run clustermesh status --context {to-context} and clustermesh troubleshoot {to} --context {from-context}"
	otherPolicy = "a cluster-wide policy may deny the probe pods: run clustermesh policy drops --context {from-context} --context {to-context}"
	blocked     = "a missing route, a firewall or a security group may drop packets between the nodes: " +
		"run clustermesh troubleshoot {to} --context {from-context}; or " + otherPolicy
)

var causes = map[string]string{
	MTU: "the network drops large packets or fragments, or blocks ICMP \"packet too big\" errors: " +
		"check the path MTU with clustermesh peers --context {from-context}, and see \"Large transfers hang\" in docs/use/troubleshooting.md",
	ServiceL4: "the Service's remote backends are missing, its local ones are unreachable, " +
		"or another load balancer translates its cluster IP first: " +
		"repeat with --keep, and run clustermesh service list --context {from-context}",
	ServiceL7: "the node's L7 proxy is not running, or cannot reach the backends: run clustermesh status --context {from-context}",
	DNS:       "cluster DNS in {from} is down, or a policy blocks it: check the DNS pods in kube-system",
	DNSHeadless: "cluster DNS in {from} does not read EndpointSlices, as older kube-dns does not, or no agent writes them: " +
		"run clustermesh status --context {from-context}",
	DNSClusterset: "cluster DNS in {from} does not forward clusterset.local, or the import is missing: " +
		"see docs/use/share.md#serviceexports, and run clustermesh status --context {from-context}",
}

// likelyCause explains the failed steps of a trial.
func likelyCause(t *trial, failed []step) string {
	switch t.Check {
	case PodToPod:
		switch {
		case failed[0].result.WrongSource:
			return "another component masquerades traffic between the clusters: run clustermesh status --context {from-context}"
		case !slices.ContainsFunc(failed, func(s step) bool { return s.Kind != failed[0].Kind }) && len(failed) == len(t.steps)/2:
			return "only " + string(failed[0].Kind) + " fails, so " + otherPolicy
		case len(failed) < len(t.steps):
			return "only some nodes are affected (" + failedPairs(t, failed) + "); " + blocked
		}
		return blocked
	case PolicyIngress, PolicyEgress:
		enforcer := "{from-context}"
		if t.Check == PolicyIngress {
			enforcer = "{to-context}"
		}
		if failed[0].Kind == probe.Denied {
			return "the policy has not reached the node, or a cluster-wide policy overrides it: run clustermesh policy status --context " + enforcer
		}
		return "the node does not know the remote pod's labels, or another policy engine drops remote pods: " +
			"run clustermesh policy drops --context " + enforcer
	}
	return causes[t.Check]
}

// blameDNS gives a path's other DNS checks the cause of the basic one, if that
// has failed too. Their own causes assume that cluster DNS responds.
func blameDNS(trials []*trial) {
	fixes := map[*path]string{}
	for _, t := range trials {
		if t.Check == DNS && t.Status == Failed {
			fixes[t.path] = t.Fix
		}
	}
	for _, t := range trials {
		if fix := fixes[t.path]; fix != "" && t.Status == Failed && (t.Check == DNSHeadless || t.Check == DNSClusterset) {
			t.Fix = fix
		}
	}
}

// failedPairs names the pairs of nodes with a failed step.
func failedPairs(t *trial, failed []step) string {
	var pairs []string
	for _, s := range failed {
		for i, to := range t.to.Pods {
			if t.target(i) == s.Address.Addr() {
				pairs = append(pairs, "{from}/"+t.from.pod(s.pod).Node+" to {to}/"+to.Node)
			}
		}
	}
	slices.Sort(pairs)
	return strings.Join(slices.Compact(pairs), ", ")
}
