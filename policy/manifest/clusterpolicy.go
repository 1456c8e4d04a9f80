package manifest

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"causeway/policy"
)

// clusterPods is a subject of a ClusterNetworkPolicy, or a peer.
type clusterPods struct {
	Namespaces labelSelector `json:"namespaces"`
	Pods       *struct {
		NamespaceSelector labelSelector `json:"namespaceSelector"`
		PodSelector       labelSelector `json:"podSelector"`
	} `json:"pods"`
}

type clusterPeer struct {
	clusterPods
	Nodes       labelSelector `json:"nodes"`
	Networks    []string      `json:"networks"`
	DomainNames []string      `json:"domainNames"`
}

type clusterRule struct {
	Name      string            `json:"name"`
	Action    string            `json:"action"`
	Protocols []clusterProtocol `json:"protocols"`
}

type clusterIngress struct {
	clusterRule
	From []clusterPods `json:"from"`
}

type clusterEgress struct {
	clusterRule
	To []clusterPeer `json:"to"`
}

type clusterProtocol struct {
	TCP   *clusterPort `json:"tcp"`
	UDP   *clusterPort `json:"udp"`
	SCTP  *clusterPort `json:"sctp"`
	Named numberOrName `json:"destinationNamedPort"`
}

type clusterPort struct {
	DestinationPort struct {
		Number numberOrName `json:"number"`
		Range  *struct {
			Start numberOrName `json:"start"`
			End   int          `json:"end"`
		} `json:"range"`
	} `json:"destinationPort"`
}

// clusterPolicyReader reads a ClusterNetworkPolicy.
type clusterPolicyReader struct{ *reader }

func (r clusterPolicyReader) read(p *policy.Policy, body json.RawMessage) {
	var s struct {
		Tier     string            `json:"tier"`
		Priority int               `json:"priority"`
		Subject  json.RawMessage   `json:"subject"`
		Ingress  []json.RawMessage `json:"ingress"`
		Egress   []json.RawMessage `json:"egress"`
	}
	before := len(r.refused)
	d := r.decodeSpec(body, &s)
	tier, known := map[string]policy.Tier{"Admin": policy.Admin, "Baseline": policy.Baseline}[s.Tier]
	if !known {
		r.reject("spec.tier", "%.80q is neither Admin nor Baseline", s.Tier)
		tier = policy.Admin
	}
	p.Tier = tier
	p.Priority = min(max(s.Priority, 0), 1000)
	if p.Priority != s.Priority {
		r.reject("spec.priority", "%d is not between 0 and 1000", s.Priority)
	}
	var pods clusterPods
	r.decode("spec.subject", s.Subject, &pods)
	subject := r.clusterPods("spec.subject", pods)
	d = max(d, r.since(before))
	if d != intact {
		p.Priority = 0 // No other policy may accept what this one was meant to deny.
	}
	ingress := rules(r.reader, "spec.ingress", policy.Ingress, s.Ingress, func(rule *policy.Rule, in *clusterIngress) []policy.Rule {
		for i, from := range in.From {
			rule.Peers = append(rule.Peers, podsOrGateway(r.clusterPods(item(rule.Name+".from", i), from)))
		}
		return r.clusterRule(rule, in.clusterRule)
	})
	egress := rules(r.reader, "spec.egress", policy.Egress, s.Egress, func(rule *policy.Rule, out *clusterEgress) []policy.Rule {
		for i, to := range out.To {
			rule.Peers = append(rule.Peers, r.clusterPeer(item(rule.Name+".to", i), to, out.Action)...)
		}
		return r.clusterRule(rule, out.clusterRule)
	})
	p.Specs = []policy.Spec{failClosed("spec", policy.Spec{Subject: subject, Rules: slices.Concat(ingress, egress)}, d)}
}

func (r clusterPolicyReader) clusterPods(at string, p clusterPods) policy.Selector {
	r.one(at, "namespaces and pods", given(p.Namespaces), p.Pods != nil)
	switch {
	case p.Pods != nil && !given(p.Namespaces):
		return r.selector(at+".pods.podSelector", p.Pods.PodSelector).And(r.namespaces(at+".pods.namespaceSelector", p.Pods.NamespaceSelector)...)
	case p.Pods == nil:
		return r.namespaces(at+".namespaces", p.Namespaces)
	}
	return nil
}

func (r clusterPolicyReader) clusterPeer(at string, p clusterPeer, action string) (peers []policy.Peer) {
	pods := given(p.Namespaces) || p.Pods != nil
	r.one(at, "namespaces, pods, nodes, networks and domainNames", pods, given(p.Nodes), len(p.Networks) > 0, len(p.DomainNames) > 0)
	switch {
	case pods:
		return []policy.Peer{podsOrGateway(r.clusterPods(at, p.clusterPods))}
	case given(p.Nodes):
		return []policy.Peer{{Of: &policy.Reference{Kind: policy.KindNode, Select: r.selector(at+".nodes", p.Nodes)}}}
	case len(p.DomainNames) > 0 && action != "Accept":
		r.reject(at+".domainNames", "domain names are only supported with the Accept action")
	}
	for _, block := range r.prefixes(at+".networks", p.Networks) {
		peers = append(peers, policy.Peer{Block: block})
	}
	for i, name := range p.DomainNames {
		if strings.HasPrefix(name, "*.") {
			name = "*" + name // Here it stands for any number of labels.
		}
		peers = append(peers, policy.Peer{Name: r.pattern(item(at+".domainNames", i), name)})
	}
	return peers
}

func (r clusterPolicyReader) clusterRule(rule *policy.Rule, written clusterRule) []policy.Rule {
	action, known := map[string]policy.Action{"Accept": policy.Allow, "Deny": policy.Deny, "Pass": policy.Pass}[written.Action]
	rule.Action = action
	if !known {
		rule.Action = policy.Deny
		r.reject(rule.Name+".action", "%.80q must be Accept, Deny or Pass", written.Action)
	}
	if len(rule.Peers) == 0 {
		r.reject(rule.Name, "it has no peer")
	}
	for i, p := range written.Protocols {
		rule.Ports = append(rule.Ports, r.clusterProtocol(item(rule.Name+".protocols", i), p)...)
	}
	if written.Name != "" {
		rule.Name += fmt.Sprintf(" %.100q", written.Name)
	}
	return []policy.Rule{*rule}
}

func (r clusterPolicyReader) clusterProtocol(at string, p clusterProtocol) (ports []policy.Port) {
	r.one(at, "tcp, udp, sctp and destinationNamedPort", p.TCP != nil, p.UDP != nil, p.SCTP != nil, p.Named != "")
	for i, of := range []*clusterPort{p.TCP, p.UDP, p.SCTP} {
		f := portField{Protocol: portProtocols[i], Port: p.Named}
		switch {
		case p.Named != "":
		case of == nil:
			continue
		case of.DestinationPort.Range != nil:
			f.Port = of.DestinationPort.Range.Start
			f.EndPort = of.DestinationPort.Range.End
		default:
			f.Port = of.DestinationPort.Number
		}
		ports = append(ports, r.port(at, f))
	}
	return ports
}
