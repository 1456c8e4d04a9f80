package rollback

import "cmp"

const (
	gatewayAPI        = "gateway.networking.k8s.io/v1"
	gatewayController = "causeway.io/gateway-controller"
	nginxDomain       = "nginx.ingress.kubernetes.io/"
)

// gatewayResources has each class before the objects that name it.
var gatewayResources = []Resource{
	{"causeway.io/v1", "routepolicies", always(routePolicies)},
	{"cilium.io/v2", "ciliumenvoyconfigs", always(envoyConfigs)},
	{"cilium.io/v2", "ciliumclusterwideenvoyconfigs", always(envoyConfigs)},
	{"networking.k8s.io/v1", "ingressclasses", (*Checker).ingressClass},
	{"networking.k8s.io/v1", "ingresses", (*Checker).ingress},
	{gatewayAPI, "gatewayclasses", (*Checker).gatewayClass},
	{gatewayAPI, "gateways", (*Checker).gateway},
	{gatewayAPI, "httproutes", (*Checker).route},
	{gatewayAPI, "grpcroutes", (*Checker).route},
}

var (
	routePolicies = Loss{
		Feature: "RoutePolicies", Effect: "their targets would be served without authentication, source ranges or limits",
		Fix: "delete the protected routes and Ingresses or restrict them in another way, then delete the policies",
	}
	envoyConfigs = Loss{
		Feature: "CiliumEnvoyConfigs", Effect: "their Services would be served without their routes and access controls",
		Fix: "restrict the Services with network policies, then delete the configs",
	}
	routeFilters = Loss{
		Feature: "ExternalAuth and ExtensionRef filters", Effect: "their rules would respond with 500",
		Fix: "delete those rules",
	}
	gatewayAnnotations = Loss{
		Feature: "new Ingress and class annotations",
		Effect:  "they would be ignored; an Ingress that restricts access with them would respond with 503",
		Fix:     "remove them, or move the Ingress to another controller",
	}
)

// Prefixes of the annotations that Target does not implement.
var (
	newSettings = []string{
		"auth-url-", "default-backend-for-all-hosts", "default-certificate", "external-names", "hsts",
	}
	newNginxSettings = []string{
		"affinity-canary-behavior", "auth-proxy-set-headers", "auth-snippet", "auth-tls-", "auth-type",
		"configuration-snippet", "custom-headers", "custom-http-errors", "from-to-www-redirect", "limit-connections",
		"load-balance", "mirror-target", "proxy-connect-timeout", "proxy-next-upstream", "proxy-ssl-name",
		"proxy-ssl-secret", "relative-redirects", "server-alias", "server-snippet",
		"session-cookie-change-on-failure", "session-cookie-domain", "session-cookie-secure", "upstream-hash-by",
	}
)

func (c *Checker) ingressClass(o Object) {
	ours := o.is("spec.controller", ownDomain+"ingress-controller") ||
		!c.Chained && o.is("spec.controller", "cilium.io/ingress-controller")
	if c.ingressClasses[o.text("metadata.name")] = ours; !ours {
		return
	}
	if o.annotated("ingressclass.kubernetes.io/is-default-class", "true") {
		c.ingressClasses[""] = true
	}
	c.addKeys(o.annotationsUnder(ownDomain, newSettings...), gatewayAnnotations, o)
}

func (c *Checker) ingress(o Object) {
	if !c.ingressClasses[cmp.Or(o.annotation("kubernetes.io/ingress.class"), o.text("spec.ingressClassName"))] {
		return
	}
	keys := append(o.annotationsUnder(ownDomain, newSettings...), o.annotationsUnder(nginxDomain, newNginxSettings...)...)
	if o.annotated(nginxDomain+"satisfy", "any") {
		keys = append(keys, nginxDomain+"satisfy")
	}
	if mode := o.annotation(nginxDomain + "affinity-mode"); mode != "" && mode != "balanced" {
		keys = append(keys, nginxDomain+"affinity-mode")
	}
	c.addKeys(keys, gatewayAnnotations, o)
}

func (c *Checker) gatewayClass(o Object) {
	if o.is("spec.controllerName", gatewayController) {
		c.gatewayClasses[o.text("metadata.name")] = true
		c.addKeys(o.annotationsUnder(ownDomain, newSettings...), gatewayAnnotations, o)
	}
}

func (c *Checker) gateway(o Object) {
	ours := c.gatewayClasses[o.text("spec.gatewayClassName")]
	c.addIf(ours && c.Chained && o.is("spec.listeners.protocol", "UDP"), chainedL7, o)
}

func (c *Checker) route(o Object) {
	// A route that no controller has seen yet may be ours.
	if o.has("status.parents.controllerName") && !o.is("status.parents.controllerName", gatewayController) {
		return
	}
	filters := []string{"ExternalAuth", "ExtensionRef"}
	c.addIf(o.is("spec.rules.filters.type", filters...) || o.is("spec.rules.backendRefs.filters.type", filters...),
		routeFilters, o)
	c.addIf(c.Chained && o.is("spec.parentRefs.kind", "Service", "ServiceImport"), chainedL7, o)
}
