package rollback

import "strings"

const ownDomain = "causeway.io/"

// A Resource is a kind of object that a Checker examines.
type Resource struct {
	APIVersion, Plural string
	check              func(*Checker, Object)
}

// A Checker finds losses in a cluster's objects.
type Checker struct {
	Losses *Losses
	// Chained, Gateway and CSIDriver are the installation's options.
	Chained, Gateway bool
	CSIDriver        string

	// The classes by name, and whether Causeway serves each. "" is the default one.
	ingressClasses, gatewayClasses map[string]bool
	// cilium is true once a pod of Cilium's agent was seen in chained mode. Cilium
	// then enforces its own kinds, before and after a rollback.
	cilium bool
}

// Run checks all objects. list calls each for every object of a resource, so that
// the caller can hold one page at a time.
func (c Checker) Run(list func(r Resource, each func(Object)) error) error {
	c.ingressClasses, c.gatewayClasses = map[string]bool{"causeway": true, "cilium": true}, map[string]bool{}
	resources := []Resource{
		{"causeway.io/v1", "peerings", (*Checker).peering},
		{"v1", "namespaces", (*Checker).namespace},
		{"v1", "services", (*Checker).service},
		{"v1", "pods", (*Checker).pod}, // before Cilium's kinds
		{"cilium.io/v2", "ciliumnetworkpolicies", (*Checker).policy},
		{"cilium.io/v2", "ciliumclusterwidenetworkpolicies", (*Checker).policy},
		{"cilium.io/v2", "ciliumlocalredirectpolicies", (*Checker).localRedirect},
		{"karpenter.sh/v1", "nodepools", (*Checker).nodePool},
	}
	if c.Gateway {
		resources = append(resources, gatewayResources...)
	}
	for _, r := range resources {
		if err := list(r, func(o Object) { r.check(&c, o) }); err != nil {
			return err
		}
	}
	return nil
}

var (
	localNamespaces = Loss{
		Feature: "local namespaces", Fatal: true, Effect: "peers would see their pods and reach their global Services",
		Fix: "protect them with network policies, and remove the annotation clustermesh.cilium.io/global",
	}
	serviceAnnotations = Loss{
		Feature: "new Service annotations", Effect: "agents would reject all of the Service's annotations",
		Fix: "remove them",
	}
	chainedL7 = Loss{
		Feature: "L7 and UDP listeners in chained mode",
		Effect:  "lb-l7, routes inside the mesh and Gateways' UDP listeners would have no effect", Fix: "remove them",
	}
	chainedNodePorts = Loss{
		Feature: "global node ports in chained mode", Effect: "external clients would reach only local backends",
		Fix: "run local backends, and set externalTrafficPolicy: Local",
	}
	chainedAuthentication = Loss{
		Feature: "authentication in chained mode", Effect: "the rules would allow nothing between this cluster's nodes",
		Fix: "remove authentication from the rules",
	}
	svidVolumes = Loss{
		Feature: "the SVID volume", Fatal: true,
		Effect: "the pods would get no SVIDs, and could neither start nor terminate",
		Fix:    "delete the pods, or switch them to the Workload API's TCP port",
	}
	sidecars = Loss{
		Feature: "sidecar routing", Effect: "connections to Services would bypass the sidecar's routes",
		Fix: `annotate the pods causeway.io/sidecar: "false" if they work without those`,
	}
	fqdnGateways = Loss{
		Feature: "toFQDNs at Gateways", Effect: "the policy would deny those connections",
		Fix: "allow them in another way, and remove the annotation causeway.io/fqdn-gateways",
	}
	inspectAll = Loss{
		Feature: "TLS inspection of all names", Effect: "the rules would allow no TLS", Fix: "list the names to inspect",
	}
	localRedirects = Loss{
		Feature: "local redirects", Effect: "traffic would go to its original destination", Fix: "delete the policies",
	}
	startupTaints = Loss{
		Feature: "startup taints", Effect: "new nodes would keep the taint", Fix: "remove it from the node pools",
	}
)

func always(l Loss) func(*Checker, Object) { return func(c *Checker, o Object) { c.addIf(true, l, o) } }

func (c *Checker) addIf(uses bool, l Loss, o Object) {
	if uses {
		c.Losses.Add(l, o.String())
	}
}

func (c *Checker) addKeys(keys []string, l Loss, o Object) {
	if len(keys) > 0 {
		c.Losses.Add(l, o.String()+" ("+strings.Join(keys, ", ")+")")
	}
}

func (c *Checker) peering(o Object) {
	c.addIf(o.has("spec.export") || o.has("spec.import"), scopes, o)
	c.addIf(o.has("spec.via"), hubs, o)
}

func (c *Checker) namespace(o Object) {
	const global = "clustermesh.cilium.io/global"
	_, set := o.annotations()[global]
	c.addIf(set && !o.annotated(global, "true"), localNamespaces, o)
}

func (c *Checker) service(o Object) {
	c.addKeys(o.annotationsUnder(ownDomain, "global-dns", "l7-external"), serviceAnnotations, o)
	if !c.Chained {
		return
	}
	c.addIf(o.annotated("service.cilium.io/lb-l7", "enabled"), chainedL7, o)
	global := o.annotated("service.cilium.io/global", "true") || o.annotated("io.cilium/global-service", "true")
	c.addIf(global && o.is("spec.externalTrafficPolicy", "Cluster"), chainedNodePorts, o)
}

func (c *Checker) pod(o Object) {
	if o.is("status.phase", "Succeeded", "Failed") {
		return
	}
	c.cilium = c.cilium || c.Chained && o.is("metadata.labels.k8s-app", "cilium")
	c.addIf(c.CSIDriver != "" && o.is("spec.volumes.csi.driver", c.CSIDriver), svidVolumes, o)
	proxies := []string{"istio-proxy", "linkerd-proxy"}
	// A proxy that is alone in its pod is a gateway.
	sidecar := o.is("spec.containers.name", proxies...) && len(o.at("spec.containers.name")) > 1 ||
		o.is("spec.initContainers.name", proxies...) ||
		o.annotated("ambient.istio.io/redirection", "enabled") || o.annotated(ownDomain+"sidecar", "true")
	c.addIf(sidecar && !o.annotated(ownDomain+"sidecar", "false"), sidecars, o)
}

func (c *Checker) localRedirect(o Object) { c.addIf(!c.cilium, localRedirects, o) }

func (c *Checker) policy(o Object) {
	if c.cilium {
		return
	}
	c.addIf(o.annotated(ownDomain+"fqdn-gateways", "true"), fqdnGateways, o)
	c.addIf(o.annotated(ownDomain+"tls-inspection", "all"), inspectAll, o)
	required := false
	for _, rules := range []string{"spec.ingress", "spec.egress", "specs.ingress", "specs.egress"} {
		required = required || o.is(rules+".authentication.mode", "required")
	}
	c.addIf(c.Chained && required, chainedAuthentication, o)
}

func (c *Checker) nodePool(o Object) {
	taints := []string{ownDomain + "agent-not-ready", "startup-taint.cluster-autoscaler.kubernetes.io/causeway"}
	if !c.cilium {
		taints = append(taints, "node.cilium.io/agent-not-ready")
	}
	c.addIf(o.is("spec.template.spec.startupTaints.key", taints...), startupTaints, o)
}
