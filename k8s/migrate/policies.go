package migrate

import (
	"slices"
	"strings"

	"causeway/internal/cilium"
	"causeway/k8s/migrate/internal/placeholder"
	"causeway/k8s/precheck"
	"causeway/policy"
	"causeway/policy/manifest"
)

// policyCheck finds the ways in which one policy's effect changes.
type policyCheck struct {
	*check
	*addresses
	of subject
}

func checkPolicies(c *check) {
	mode := c.cilium.Get(cilium.PolicyKey)
	if mode == "never" {
		return // Causeway gets the same mode.
	}
	if mode == "always" && c.cilium.On("enable-host-firewall") && !c.cilium.On(cilium.AuditKey) {
		c.Replace.add(exposed, c.setting(cilium.PolicyKey), "Nodes are open unless a host policy selects them")
	}
	pc := policyCheck{check: c, addresses: c.findAddresses()}
	clusterName := c.cilium.Get("cluster-name")
	if placeholder.In(clusterName) {
		clusterName = c.dummyValue(nameShape, clusterName)
	}

	for _, o := range c.all(policy.KindNetworkPolicy, policy.KindClusterNetworkPolicy, policy.KindCilium, policy.KindCiliumClusterwide) {
		pc.of = o.subject()
		d, err := manifest.Read(clusterName, o.JSON)
		if err != nil {
			c.fail(pc.of, err.Error())
			continue
		}
		d.Namespace = o.Metadata.Namespace
		p, err := manifest.Parse(&d)
		if err != nil {
			pc.changes(closed, "It fails closed: "+err.Error())
		}
		pc.checkPolicy(p)
	}
}

// selectsAllClusters reports whether Cilium's selectors match the pods of peers by default.
func (c *check) selectsAllClusters() bool {
	const id = "policy-default-local-cluster"
	if c.cilium.Given(id) {
		return !c.cilium.On(id)
	}
	if c.version == nil && !c.hasConfig {
		c.fail(subject{}, "Cilium's version is not in the input, and up to 1.18 its policies select pods in all "+
			"clusters: pass --cilium-version")
		c.suggest("--cilium-version VERSION")
	}
	// Newer charts always write the key.
	return c.olderThan(19) || (c.version == nil && c.hasConfig)
}

const betweenClusters = " (between clusters)"

// changes reports an effect that also applies between clusters, where Causeway
// enforces policies alongside Cilium. Without a mesh, no such traffic exists yet.
func (c policyCheck) changes(v precheck.Verdict, message string) {
	c.changesLocally(v, message)
	if c.cilium.On(cilium.AuditKey) || (v == closed && !c.meshed()) {
		v = differs
	}
	c.Alongside.add(v, c.of, message+betweenClusters)
}

func (c policyCheck) changesLocally(v precheck.Verdict, message string) {
	if c.cilium.On(cilium.AuditKey) {
		v = differs // Only the reports change.
	}
	c.Replace.add(v, c.of, message)
}

// needs reports a part of a policy that Cilium ignores or rejects without a feature.
func (c policyCheck) needs(applies bool, id string) {
	if applies && c.disabled(id) {
		c.changes(closed, "Cilium does not enforce it, because of "+c.setting(id).name+", but Causeway would")
	}
}

func (c policyCheck) checkPolicy(p *policy.Policy) {
	c.needs(p.Ref.Kind == policy.KindNetworkPolicy, "enable-k8s-networkpolicy")
	c.needs(p.Ref.Kind == policy.KindClusterNetworkPolicy, "enable-k8s-cluster-network-policy")
	ofCilium := strings.HasPrefix(p.Ref.Kind, "Cilium")
	if !ofCilium && c.otherPlugin() != "" {
		c.changesLocally(exposed, "In chained mode, it applies within the cluster only if the other CNI plugin enforces it")
	}
	// The other warnings are about mistakes that have the same effect in Cilium.
	for _, d := range p.Differences {
		switch d.Kind {
		case policy.AllowsMore:
			c.changes(exposed, d.Warning)
		case policy.DeniesMore:
			c.changes(closed, d.Warning)
		}
	}
	c.needsInspection = c.needsInspection || p.NeedsKeys()
	for _, spec := range p.Specs {
		c.needs(spec.Nodes != nil, "enable-host-firewall")
		for in := range spec.Inspections() {
			for secret := range in.Secrets() {
				if p.Ref.Namespace != "" && secret.Namespace != p.Ref.Namespace {
					c.changes(differs, secret.String()+" needs a ReferenceGrant")
				}
			}
		}
		for _, r := range spec.Rules {
			if ofCilium && !spec.Isolates[r.Direction] && c.disabled("enable-non-default-deny-policies") {
				c.changes(exposed, "Cilium ignores its enableDefaultDeny, but Causeway would not isolate the pods")
			}
			c.checkRule(r)
		}
	}
}

// narrower is the verdict for a rule that matches less, and wider for more.
func narrower(r policy.Rule) precheck.Verdict {
	if r.Action == policy.Deny {
		return exposed
	}
	return closed
}

func wider(r policy.Rule) precheck.Verdict {
	if r.Action == policy.Deny {
		return closed
	}
	return exposed
}

func (c policyCheck) checkRule(r policy.Rule) {
	c.hasL7Policy = c.hasL7Policy || r.L7 != nil
	if r.L7 != nil && (len(r.L7.HTTP) > 0 || len(r.L7.ServerNames) > 0 || r.L7.Inspection != nil) {
		c.hasEnvoyPolicy = true
	}
	c.needs(r.L7 != nil, "enable-l7-proxy")
	if r.L7 != nil && c.cilium.On(cilium.AuditKey) {
		c.both(exposed, c.of, "Cilium enforces L7 rules in audit mode, but Causeway does not")
	}
	if r.L7 != nil && len(r.L7.HTTP) > 0 {
		c.Replace.add(works, c.of, "HTTP paths are matched as sent, without normalization")
	}
	if r.Authenticated {
		c.needsEncryption = true
		c.changes(differs, "Authentication relies on WireGuard between nodes instead of SPIRE")
	}
	// The entity "cluster" is local in every version of Cilium.
	entity := slices.ContainsFunc(r.Peers, func(p policy.Peer) bool { return p.Of == manifest.APIServer })
	for _, p := range r.Peers {
		c.needs(p.Of != nil && p.Of.Kind == policy.KindNode, "enable-node-selector-labels")
		switch {
		case !omitsCluster(p):
		case r.Action == policy.Deny:
			c.checkDeniedClusters(entity)
		case c.meshed() && p.Kind == policy.Pod && !entity && c.selectsAllClusters():
			c.changes(closed, "Its selectors match pods in all clusters today, and would match only local ones. "+
				"Name the clusters with the label "+policy.ClusterLabel)
		}
		c.checkCIDRs(r, p)
	}
}

// omitsCluster reports whether a peer selects pods or nodes, and names no cluster.
func omitsCluster(p policy.Peer) bool {
	if p.Of == nil {
		return p.Kind == policy.Pod && !p.Pods.Names(policy.ClusterLabel)
	}
	return p.Of != manifest.APIServer && p.Of.Kind != policy.KindCIDRGroup && !p.Of.Select.Names(policy.ClusterLabel)
}

// checkDeniedClusters reports a deny rule that names no cluster.
func (c policyCheck) checkDeniedClusters(entity bool) {
	const fix = " To keep them local, select by the label " + policy.ClusterLabel
	switch {
	case !c.meshed():
		c.Replace.add(works, c.of, "Its deny rules will also match the clusters that you connect."+fix)
	case entity || !c.selectsAllClusters():
		c.changes(closed, "Its deny rules match only this cluster today, and would match all clusters."+fix)
	}
}
