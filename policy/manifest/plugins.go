package manifest

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"causeway/identity"
	"causeway/policy"
)

// PluginType is a policy kind of another CNI plugin. Only its subjects are read, and any
// part of them that cannot be read selects more pods, never fewer. The exceptions are
// the kinds of [policy.Ref.IsAdminPolicy], which are translated completely.
type PluginType struct {
	Type
	// Aggregated marks a kind that counts only while a CRD defines it. Otherwise an
	// aggregated API server, whose pods may wait for the agents, mirrors another kind.
	Aggregated bool
	subjects   func(spec json.RawMessage) []policy.Spec
}

// PluginTypes lists the kinds that agents watch in chained mode. In cni mode, they watch
// only those that are translated.
var PluginTypes = []PluginType{
	{pluginType("GlobalNetworkPolicy", "globalnetworkpolicies.crd.projectcalico.org", "v1", false), false, calicoSubjects},
	{pluginType("NetworkPolicy", "networkpolicies.crd.projectcalico.org", "v1", true), false, calicoSubjects},
	{pluginType("SecurityGroupPolicy", "securitygrouppolicies.vpcresources.k8s.aws", "v1beta1", true), false, awsSubjects},
	{pluginType("ClusterNetworkPolicy", "clusternetworkpolicies.crd.antrea.io", "v1beta1 v1alpha1", false), false, antreaSubjects},
	{pluginType("NetworkPolicy", "networkpolicies.crd.antrea.io", "v1beta1 v1alpha1", true), false, antreaSubjects},
	{pluginType("GlobalNetworkPolicy", "globalnetworkpolicies.projectcalico.org", "v3", false), true, calicoSubjects},
	{pluginType("NetworkPolicy", "networkpolicies.projectcalico.org", "v3", true), true, calicoSubjects},
	{pluginType("ClusterNetworkPolicy", "clusternetworkpolicies.networking.k8s.aws", "v1alpha1", false), false, eksClusterSubjects},
	{pluginType("ApplicationNetworkPolicy", "applicationnetworkpolicies.networking.k8s.aws", "v1alpha1", true), false, eksSubjects},
	{pluginType("FQDNNetworkPolicy", "fqdnnetworkpolicies.networking.gke.io", "v1alpha1", true), false, gkeSubjects},
	{pluginType("AdminNetworkPolicy", "adminnetworkpolicies.policy.networking.k8s.io", "v1alpha1", false), false, nil},
	{pluginType("BaselineAdminNetworkPolicy", "baselineadminnetworkpolicies.policy.networking.k8s.io", "v1alpha1", false), false, nil},
}

func pluginType(kind, crd, versions string, namespaced bool) Type {
	resource, group, _ := strings.Cut(crd, ".")
	return Type{
		Kind: kind + "." + group, Group: group, Resource: resource, Versions: strings.Fields(versions),
		Namespaced: namespaced,
	}
}

// Translated reports whether Causeway enforces the kind's rules.
func (t PluginType) Translated() bool { return policy.Ref{Kind: t.Kind}.IsAdminPolicy() }

// CRDName returns the name of a custom kind's CRD.
func (t Type) CRDName() string { return t.Resource + "." + t.Group }

var bothDirections = [2]bool{true, true}

// allPods is the result for an object that cannot be read.
func allPods() []policy.Spec { return []policy.Spec{{Isolates: bothDirections}} }

// Read converts an object's spec to a document, whose body is empty if it can select no pod.
// Unless it is translated, the document omits the rules, so it is small and stays the same when they change.
func (t PluginType) Read(cluster, namespace, name string, spec any) policy.Document {
	d := policy.Document{Cluster: cluster, Kind: t.Kind, Namespace: namespace, Name: name}
	if t.Translated() {
		d.Body = adminPolicyBody(t.Kind, spec)
		return d
	}

	specs := allPods()
	if text, err := json.Marshal(spec); err == nil {
		specs = t.subjects(text)
	}
	if len(specs) == 0 {
		return d
	}

	own := reader{namespace: namespace}
	for i := range specs {
		specs[i].Subject = own.inOwnNamespace(specs[i].Subject)
	}
	d.Body, _ = json.Marshal(specs) // Selectors always encode.
	return d
}

// readPlugin parses the body that [PluginType.Read] has written.
func (r *reader) readPlugin(p *policy.Policy, body json.RawMessage) {
	p.Tier = policy.Baseline
	if len(body) > 0 && json.Unmarshal(body, &p.Specs) != nil {
		r.reject("spec", "its subjects cannot be read")
		p.Specs = []policy.Spec{{Subject: r.inOwnNamespace(nil), Isolates: bothDirections}}
	}
}

// awsSubjects reads a SecurityGroupPolicy. The labels of service accounts are unknown
// here, so that selector may select any pod.
func awsSubjects(text json.RawMessage) []policy.Spec {
	var spec struct {
		PodSelector labelSelector `json:"podSelector"`
	}
	if json.Unmarshal(text, &spec) != nil {
		return allPods()
	}
	return []policy.Spec{{Subject: new(reader).selector("", spec.PodSelector), Isolates: bothDirections}}
}

// gkeSubjects reads an FQDNNetworkPolicy, which isolates its pods for egress.
func gkeSubjects(text json.RawMessage) []policy.Spec {
	specs := awsSubjects(text) // Both have a podSelector.
	specs[0].Isolates = [2]bool{policy.Egress: true}
	return specs
}

// eksRules is the part that the kinds of the AWS network policy agent share.
type eksRules struct {
	Ingress []json.RawMessage `json:"ingress"`
	Egress  []json.RawMessage `json:"egress"`
}

// eksSubjects reads an ApplicationNetworkPolicy, which selects and isolates like a NetworkPolicy.
func eksSubjects(text json.RawMessage) []policy.Spec {
	var spec struct {
		eksRules
		PodSelector labelSelector `json:"podSelector"`
		PolicyTypes []string      `json:"policyTypes"`
	}
	if json.Unmarshal(text, &spec) != nil {
		return allPods()
	}

	isolates := [2]bool{
		policy.Egress:  slices.Contains(spec.PolicyTypes, "Egress"),
		policy.Ingress: slices.Contains(spec.PolicyTypes, "Ingress"),
	}
	if isolates == [2]bool{} {
		isolates = [2]bool{policy.Egress: len(spec.Egress) > 0, policy.Ingress: true}
	}
	return []policy.Spec{{Subject: new(reader).selector("", spec.PodSelector), Isolates: isolates}}
}

// eksClusterSubjects reads AWS's ClusterNetworkPolicy, whose subject is namespaces or pods.
func eksClusterSubjects(text json.RawMessage) []policy.Spec {
	var spec struct {
		eksRules
		Subject struct {
			Namespaces json.RawMessage            `json:"namespaces"`
			Pods       map[string]json.RawMessage `json:"pods"`
		} `json:"subject"`
	}
	if json.Unmarshal(text, &spec) != nil {
		return allPods()
	}

	isolates := [2]bool{policy.Egress: len(spec.Egress) > 0, policy.Ingress: len(spec.Ingress) > 0}
	if isolates == [2]bool{} {
		return nil
	}

	var r reader
	pods := r.selector("", spec.Subject.Pods["podSelector"]).
		And(r.namespaces("", spec.Subject.Pods["namespaceSelector"])...).
		And(r.namespaces("", spec.Subject.Namespaces)...)
	return []policy.Spec{{Subject: pods, Isolates: isolates}}
}

// antreaTarget is an item of appliedTo.
type antreaTarget map[string]json.RawMessage

// antreaSubjects reads Antrea's kinds, which have appliedTo for the whole policy or for each rule.
func antreaSubjects(text json.RawMessage) []policy.Spec {
	type rule struct {
		AppliedTo []antreaTarget `json:"appliedTo"`
	}
	var spec struct {
		rule
		Ingress []rule `json:"ingress"`
		Egress  []rule `json:"egress"`
	}
	if json.Unmarshal(text, &spec) != nil {
		return allPods()
	}

	bySubject := map[string]policy.Spec{}
	for d, rules := range [2][]rule{policy.Egress: spec.Egress, policy.Ingress: spec.Ingress} {
		for _, one := range rules {
			targets := slices.Concat(spec.AppliedTo, one.AppliedTo)
			if len(targets) == 0 {
				targets = []antreaTarget{{}}
			}
			for _, target := range targets {
				pods, hasPods := target.pods()
				if !hasPods {
					continue
				}
				merged := bySubject[pods.String()]
				merged.Subject = pods
				merged.Isolates[d] = true
				bySubject[pods.String()] = merged
			}
		}
	}

	var specs []policy.Spec
	for _, key := range slices.Sorted(maps.Keys(bySubject)) {
		specs = append(specs, bySubject[key])
	}
	return specs
}

// pods returns the pods that a target may select, or false if it selects only machines.
// Groups and the backends of Services are not looked up.
func (t antreaTarget) pods() (policy.Selector, bool) {
	if given(t["nodeSelector"]) || given(t["externalEntitySelector"]) {
		return nil, false
	}

	var r reader
	pods := r.selector("", t["podSelector"]).And(r.namespaces("", t["namespaceSelector"])...)

	var account, service struct{ Name, Namespace string }
	if json.Unmarshal(t["serviceAccount"], &account) == nil && account.Name != "" && account.Namespace != "" {
		pods = pods.And(policy.Is(identity.NamespaceLabel, account.Namespace), policy.Is(policy.ServiceAccountLabel, account.Name))
	}
	if json.Unmarshal(t["service"], &service) == nil && service.Namespace != "" {
		pods = pods.And(policy.Is(identity.NamespaceLabel, service.Namespace))
	}
	return pods, true
}
