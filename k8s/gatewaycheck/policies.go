package gatewaycheck

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"causeway/identity"
	"causeway/k8s/manifestfile"
	"causeway/lb/gateway"
	"causeway/lb/routing"
	"causeway/policy"
	"causeway/policy/manifest"
)

// network has what decides whether a gateway may reach a backend.
type network struct {
	policies   []*policy.Policy
	namespaces map[string]map[string]string
	// pods has the pods and pod templates by namespace.
	pods map[string][]corev1.PodTemplateSpec
}

// add ignores other kinds. namespace is the default.
func (n *network) add(it manifestfile.Item, namespace string) {
	var head struct{ Metadata metav1.ObjectMeta }
	_ = json.Unmarshal(it.JSON, &head) // The API server would reject such an object.
	namespace = cmp.Or(head.Metadata.Namespace, namespace)
	var pod corev1.PodTemplateSpec
	if json.Unmarshal(it.Pod(), &pod) == nil {
		n.pods[namespace] = append(n.pods[namespace], pod)
		return
	}
	switch d, err := manifest.Read("", it.JSON); {
	case err != nil:
	case d.Kind == policy.KindNamespace:
		n.namespaces[d.Name] = d.Labels
	case d.IsPolicy():
		if d.Kind == policy.KindNetworkPolicy || d.Kind == policy.KindCilium {
			d.Namespace = namespace
		}
		// An invalid policy is enforced too, and no reference stands for a gateway.
		if p, _ := manifest.Parse(&d); !p.Audit {
			n.policies = append(n.policies, p.Resolve("", func(*policy.Reference) []policy.Document { return nil }))
		}
	}
}

// target is a backend's pod, as far as it is known.
type target struct {
	policy.End
	// port is 0 if it is unknown.
	port uint16
	// These are set if the End has all labels of the pod, and of its namespace.
	wholePod, wholeNamespace bool
}

// targets returns the pods behind a Service's port. service is nil if it is unknown.
func (n *network) targets(ref routing.ServicePort, service *corev1.Service) (all []target) {
	namespace := ref.Service.Namespace
	withLabels := func(own map[string]string, port int32) target {
		t := target{Kind: policy.Pod, Labels: map[string]string{}, port: uint16(port)}
		maps.Copy(t.Labels, own)
		t.Labels[identity.NamespaceLabel] = namespace
		t.Namespace, t.wholeNamespace = n.namespaces[namespace]
		return t
	}
	if service == nil {
		return []target{withLabels(nil, 0)}
	}
	i := slices.IndexFunc(service.Spec.Ports, func(p corev1.ServicePort) bool {
		return p.Name == ref.Port || strconv.Itoa(int(p.Port)) == ref.Port
	})
	if i < 0 || len(service.Spec.Selector) == 0 {
		return nil
	}
	port := service.Spec.Ports[i].TargetPort
	found := false
	if port.StrVal == "" {
		port.IntVal = cmp.Or(port.IntVal, service.Spec.Ports[i].Port)
	}
	selector := labels.SelectorFromSet(service.Spec.Selector)
	for _, pod := range n.pods[namespace] {
		if !selector.Matches(labels.Set(pod.Labels)) {
			continue
		}
		t := withLabels(pod.Labels, port.IntVal)
		t.wholePod = true
		t.Labels[policy.ServiceAccountLabel] = cmp.Or(pod.Spec.ServiceAccountName, "default")
		for _, container := range slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers) {
			for _, p := range container.Ports {
				t.Labels[identity.PortLabels+p.Name] = policy.PortValue(cmp.Or(string(p.Protocol), "TCP"), int(p.ContainerPort))
				if p.Name != "" && p.Name == port.StrVal {
					t.port = uint16(p.ContainerPort)
				}
			}
		}
		found = true
		if !pod.Spec.HostNetwork {
			all = append(all, t)
		}
	}
	if !found {
		return []target{withLabels(service.Spec.Selector, port.IntVal)}
	}
	return all
}

// lacks reports whether it is unknown if the target meets a requirement.
func (t *target) lacks(r policy.Requirement) bool {
	if _, has := t.Label(r.Key); has {
		return r.Key == policy.ClusterLabel && !r.Not
	}
	if strings.HasPrefix(r.Key, policy.NamespaceLabels) {
		return !t.wholeNamespace
	}
	return !t.wholePod
}

// decide evaluates a gateway's connection. Whatever is unknown counts in its favor
// if lenient is set, and otherwise against it.
func (n *network) decide(t target, lenient bool) policy.Verdict {
	var assumed []*policy.Policy
	for _, p := range n.policies {
		q := *p
		q.Specs = nil
		for _, spec := range p.Specs {
			unsure := slices.ContainsFunc(spec.Subject, t.lacks)
			spec.Subject = slices.DeleteFunc(slices.Clone(spec.Subject), t.lacks)
			if !spec.About(&t.End) {
				continue
			}
			spec.Rules = t.assumedRules(spec.Rules, unsure && lenient)
			if unsure && lenient {
				spec.Isolates = [2]bool{}
			}
			// A spec that admits gateways does no harm, whether it applies or not.
			if unsure && !lenient && t.decide(&policy.Policy{Tier: p.Tier, Specs: []policy.Spec{spec}}).Allowed {
				continue
			}
			q.Specs = append(q.Specs, spec)
		}
		assumed = append(assumed, &q)
	}
	return t.decide(assumed...)
}

// assumedRules takes an allow rule's ports for the right ones if those are unknown.
func (t *target) assumedRules(rules []policy.Rule, withoutDeny bool) (out []policy.Rule) {
	named := func(p policy.Port) bool { return p.Name != "" }
	for _, r := range rules {
		if r.Action != policy.Deny && (t.port == 0 || (!t.wholePod && slices.ContainsFunc(r.Ports, named))) {
			r.Ports = nil
		}
		if r.Action != policy.Deny || !withoutDeny {
			out = append(out, r)
		}
	}
	return out
}

func (t *target) decide(policies ...*policy.Policy) policy.Verdict {
	from := policy.End{Kind: policy.Gateway, Address: netip.IPv4Unspecified()}
	c := policy.Connection{From: from, To: t.End, Protocol: policy.TCP, Port: t.port}
	return policy.Decide(policies, policy.Ingress, &c)
}

// egress evaluates the gateway's own policies. Whatever is unknown counts in the target's favor.
func (n *network) egress(t target) policy.Verdict {
	var assumed []*policy.Policy
	for _, p := range n.policies {
		q := *p
		q.Specs = slices.Clone(p.Specs)
		for i := range q.Specs {
			q.Specs[i].Rules = t.assumedRules(q.Specs[i].Rules, false)
			for j, r := range q.Specs[i].Rules {
				q.Specs[i].Rules[j].Peers = t.assumedPeers(r)
			}
		}
		assumed = append(assumed, &q)
	}

	c := policy.Connection{From: policy.End{Kind: policy.Gateway}, To: t.End, Protocol: policy.TCP, Port: t.port}
	return policy.Decide(assumed, policy.Egress, &c)
}

// assumedPeers makes the target meet an allow rule's requirements, and no deny rule's, where that is unknown.
func (t *target) assumedPeers(r policy.Rule) (peers []policy.Peer) {
	for _, p := range r.Peers {
		if r.Action == policy.Deny && slices.ContainsFunc(p.Pods, t.lacks) {
			continue
		}
		p.Pods = slices.DeleteFunc(slices.Clone(p.Pods), t.lacks)
		peers = append(peers, p)
	}
	return peers
}

// deniedClients reports that the gateway's own policies keep an Ingress from being public.
// Cilium's Ingress controller applies them too.
func (c *check) deniedClients(className string) []Finding {
	class := cmp.Or(c.class(className), &networkingv1.IngressClass{})
	if className == ciliumClass || class.Spec.Controller == ciliumController {
		return nil
	}

	unknown := netip.IPv4Unspecified()
	from := policy.End{Kind: policy.World, Address: unknown, Within: policy.Anywhere(unknown)}
	https := policy.Connection{From: from, To: policy.End{Kind: policy.Gateway}, Protocol: policy.TCP, Port: 443}
	if v := policy.Decide(c.network.policies, policy.Ingress, &https); !v.Allowed {
		return []Finding{{Verdict: Differs, Reason: "NetworkPolicy", Message: fmt.Sprintf("external clients may get 403: %s. "+
			"Allow them in a CiliumClusterwideNetworkPolicy that selects reserved:ingress", v)}}
	}
	return nil
}

// backendsOf returns the Service ports that a route's requests depend on.
func backendsOf(route *routing.Route) (ports []routing.ServicePort) {
	add := func(b *routing.Backend) {
		if b != nil && b.Invalid == "" && b.External == "" && !slices.Contains(ports, b.ServicePort) {
			ports = append(ports, b.ServicePort)
		}
	}
	for _, rule := range cmp.Or(route, &routing.Route{}).Rules {
		for _, b := range rule.Backends {
			add(&b)
		}
		for _, f := range rule.Filters {
			if f.Auth != nil {
				add(f.Auth.Backend)
			}
			if f.ExternalAuth != nil {
				add(&f.ExternalAuth.Backend)
			}
		}
	}
	return ports
}

// deniedBackends reports the backends whose network policies reject gateways.
func (c *check) deniedBackends(route *routing.Route) (findings []Finding, err error) {
	for _, ref := range backendsOf(route) {
		id := routing.ID{Kind: routing.KindService, Namespace: ref.Service.Namespace, Name: ref.Service.Name}
		service, _ := c.objects[id].(*corev1.Service)
		applies := func(p *policy.Policy) bool { return p.Ref.Namespace == "" || p.Ref.Namespace == id.Namespace }
		if (service == nil && c.placeholders[id] == nil) || !slices.ContainsFunc(c.network.policies, applies) {
			continue
		}
		if err := c.fetchPods(id.Namespace); err != nil {
			return nil, err
		}
		for _, t := range c.network.targets(ref, service) {
			f := Finding{Reason: "NetworkPolicy"}
			if v := c.network.egress(t); !v.Allowed {
				f.Verdict = Closed
				f.Message = fmt.Sprintf("gateways may not connect to %s: %s. %s", id, v, gateway.AllowBackends)
			} else if v := c.network.decide(t, true); !v.Allowed {
				f.Verdict = Closed
				f.Message = fmt.Sprintf("gateways cannot reach %s: %s. %s", id, v, gateway.AllowGateways)
			} else if v := c.network.decide(t, false); !v.Allowed {
				f.Verdict = Differs
				f.Message = fmt.Sprintf("the labels of the pods of %s or of their Namespace are "+
					"unknown. Depending on those, gateways cannot reach it: %s. %s", id, v, gateway.AllowGateways)
			}
			if f.Verdict != "" && !slices.Contains(findings, f) {
				findings = append(findings, f)
			}
		}
	}
	return findings, nil
}
