package manifest

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"causeway/identity"
	"causeway/policy"
)

type ciliumTo struct {
	Endpoints []labelSelector `json:"toEndpoints"`
	Entities  []string        `json:"toEntities"`
	CIDR      []string        `json:"toCIDR"`
	CIDRSet   []ciliumCIDR    `json:"toCIDRSet"`
	Nodes     []labelSelector `json:"toNodes"`
	Requires  []labelSelector `json:"toRequires"`
	Services  []ciliumService `json:"toServices"`
	FQDNs     []ciliumName    `json:"toFQDNs"`
}

// ciliumFrom is ciliumTo with the ingress field names.
type ciliumFrom struct {
	Endpoints []labelSelector `json:"fromEndpoints"`
	Entities  []string        `json:"fromEntities"`
	CIDR      []string        `json:"fromCIDR"`
	CIDRSet   []ciliumCIDR    `json:"fromCIDRSet"`
	Nodes     []labelSelector `json:"fromNodes"`
	Requires  []labelSelector `json:"fromRequires"`
	Services  []ciliumService `json:"-"`
	FQDNs     []ciliumName    `json:"-"`
}

// any reports whether a peer list is present. An empty list matches nothing.
func (p *ciliumTo) any() bool {
	return p.Endpoints != nil || p.Entities != nil || p.CIDR != nil || p.CIDRSet != nil || p.Nodes != nil || p.Services != nil || p.FQDNs != nil
}

type ciliumCIDR struct {
	CIDR          string        `json:"cidr"`
	GroupRef      string        `json:"cidrGroupRef"`
	GroupSelector labelSelector `json:"cidrGroupSelector"`
	Except        []string      `json:"except"`
}

type ciliumService struct {
	ByName *struct {
		Name      string `json:"serviceName"`
		Namespace string `json:"namespace"`
	} `json:"k8sService"`
	ByLabels *struct {
		Selector  labelSelector `json:"selector"`
		Namespace string        `json:"namespace"`
	} `json:"k8sServiceSelector"`
}

type ciliumName struct {
	Name    string `json:"matchName"`
	Pattern string `json:"matchPattern"`
}

var (
	host, remoteNode = policy.Peer{Kind: policy.Host}, policy.Peer{Kind: policy.RemoteNode}
	gateway          = policy.Peer{Kind: policy.Gateway}
	// APIServer is the Service whose endpoints are Kubernetes' API servers.
	APIServer = &policy.Reference{Kind: policy.KindService, Select: policy.Selector{policy.Is(policy.NameLabel, "kubernetes"), policy.Is(identity.NamespaceLabel, "default")}}

	entities = map[string][]policy.Peer{
		"all":            anyPeer,
		"world":          {{Kind: policy.World}},
		"world-ipv4":     {{Block: netip.MustParsePrefix("0.0.0.0/0"), Outside: true}},
		"world-ipv6":     {{Block: netip.MustParsePrefix("::/0"), Outside: true}},
		"host":           {host},
		"remote-node":    {remoteNode},
		"ingress":        {gateway},
		"kube-apiserver": {{Of: APIServer}},
		"cluster":        {host, remoteNode, gateway, {Of: APIServer}, {Kind: policy.Pod}},
		"cluster-mesh":   {host, remoteNode, gateway, {Of: APIServer}, {Kind: policy.Pod, Pods: policy.Selector{{Key: policy.ClusterLabel}}}},
		// These endpoints exist only in Cilium.
		"init": nil, "health": nil, "unmanaged": nil, "none": nil,
	}
)

func (r *ciliumReader) ciliumPeers(at string, p ciliumTo) (peers []policy.Peer) {
	if count(len(p.Endpoints) > 0, len(p.Entities) > 0, len(p.CIDR) > 0, len(p.CIDRSet) > 0, len(p.Nodes) > 0, len(p.Services) > 0, len(p.FQDNs) > 0) > 1 {
		r.warnOfDifference(policy.AllowsMore, at+"*",
			"the rule matches the union of several kinds of peers, which Cilium rejects; write one rule for each kind")
	}
	for i, text := range p.Endpoints {
		peers = append(peers, r.endpoints(item(at+"Endpoints", i), text)...)
	}
	for i, name := range p.Entities {
		peers = append(peers, r.entity(item(at+"Entities", i), name)...)
	}
	for _, block := range r.prefixes(at+"CIDR", p.CIDR) {
		peers = append(peers, policy.Peer{Block: block, Outside: true})
	}
	for i, set := range p.CIDRSet {
		peers = append(peers, r.cidrSet(item(at+"CIDRSet", i), set))
	}
	for i, text := range p.Nodes {
		peers = append(peers, policy.Peer{Of: r.reference(item(at+"Nodes", i), policy.KindNode, text)})
	}
	for i, service := range p.Services {
		peers = append(peers, r.service(item(at+"Services", i), service))
	}
	for _, name := range r.names(at+"FQDNs", p.FQDNs) {
		peers = append(peers, policy.Peer{Name: name, Outside: true})
	}
	return peers
}

func (r *ciliumReader) entity(at, name string) []policy.Peer {
	peers, known := entities[name]
	if !known {
		r.reject(at, "%.80q is not an entity; there are all, world, cluster, cluster-mesh, host, remote-node, ingress and kube-apiserver, among others", name)
	}
	return peers
}

func (r *ciliumReader) endpoints(at string, text labelSelector) []policy.Peer {
	s := r.selector(at, text)
	if len(s) == 1 && !s[0].Not {
		if name, reserved := strings.CutPrefix(s[0].Key, "reserved:"); reserved {
			return r.entity(at, name)
		}
	}
	s = r.withoutSources(at, s)
	byLabels := slices.ContainsFunc(s, func(q policy.Requirement) bool { return strings.HasPrefix(q.Key, policy.NamespaceLabels) })
	if !byLabels && !s.Names(identity.NamespaceLabel) {
		s = r.inOwnNamespace(s)
	}
	return []policy.Peer{{Kind: policy.Pod, Pods: s}}
}

// withoutSources strips Cilium's source prefixes from label keys. No pod has a
// reserved label, so those keys may stay where a selector excludes them.
func (r *ciliumReader) withoutSources(at string, s policy.Selector) policy.Selector {
	for i := range s {
		switch source, key, has := strings.Cut(s[i].Key, ":"); {
		case !has, source == "reserved" && s[i].Not:
		case source == "k8s", source == "any", source == "node":
			s[i].Key = key
		default:
			r.reject(at, "label %.80q is not a Kubernetes label; use an entity for peers that are not pods", s[i].Key)
			s[i].Key = key
		}
	}
	return s
}

func (r *ciliumReader) reference(at, kind string, text labelSelector) *policy.Reference {
	return &policy.Reference{Kind: kind, Select: r.withoutSources(at, r.selector(at, text))}
}

func (r *ciliumReader) cidrSet(at string, set ciliumCIDR) policy.Peer {
	r.one(at, "cidr, cidrGroupRef and cidrGroupSelector", set.CIDR != "", set.GroupRef != "", given(set.GroupSelector))
	p := policy.Peer{Except: r.prefixes(at+".except", set.Except), Outside: true}
	switch {
	case set.CIDR != "":
		p.Block = r.prefix(at+".cidr", set.CIDR)
	case set.GroupRef != "":
		p.Of = &policy.Reference{Kind: policy.KindCIDRGroup, Select: policy.Selector{policy.Is(policy.NameLabel, set.GroupRef)}}
	default:
		p.Of = r.reference(at+".cidrGroupSelector", policy.KindCIDRGroup, set.GroupSelector)
	}
	return p
}

func (r *ciliumReader) service(at string, s ciliumService) policy.Peer {
	r.one(at, "k8sService and k8sServiceSelector", s.ByName != nil, s.ByLabels != nil)
	of := &policy.Reference{Kind: policy.KindService}
	namespace := ""
	switch {
	case s.ByName != nil:
		of.Select = policy.Selector{policy.Is(policy.NameLabel, s.ByName.Name)}
		namespace = s.ByName.Namespace
	case s.ByLabels != nil:
		of = r.reference(at+".k8sServiceSelector.selector", policy.KindService, s.ByLabels.Selector)
		namespace = s.ByLabels.Namespace
	}
	if namespace != "" { // otherwise it selects from all namespaces
		of.Select = of.Select.And(policy.Is(identity.NamespaceLabel, namespace))
	}
	return policy.Peer{Of: of}
}

func (r *ciliumReader) names(at string, names []ciliumName) (patterns []policy.Pattern) {
	for i, n := range names {
		r.one(item(at, i), "matchName and matchPattern", n.Name != "", n.Pattern != "")
		if strings.Contains(n.Name, "*") {
			r.reject(item(at, i)+".matchName", `"*" requires matchPattern`)
		}
		patterns = append(patterns, r.pattern(item(at, i), cmp.Or(n.Name, n.Pattern)))
	}
	return patterns
}
