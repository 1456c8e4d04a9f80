package rollback

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
)

const (
	gatewayAPI        = "gateway.networking.k8s.io/v1"
	gatewayController = "causeway.io/gateway-controller"
	nginxDomain       = "nginx.ingress.kubernetes.io/"
)

// gatewayResources has each class before the objects that name it.
var gatewayResources = []Resource{
	{"causeway.io/v1", "routepolicies", always(routePolicies)},
	{"cilium.io/v2", "ciliumenvoyconfigs", (*Checker).envoyConfig},
	{"cilium.io/v2", "ciliumclusterwideenvoyconfigs", (*Checker).envoyConfig},
	{"networking.k8s.io/v1", "ingressclasses", (*Checker).ingressClass},
	{"networking.k8s.io/v1", "ingresses", (*Checker).ingress},
	{gatewayAPI, "gatewayclasses", (*Checker).gatewayClass},
	{gatewayAPI, "gateways", (*Checker).gateway},
	{gatewayAPI, "httproutes", (*Checker).route},
	{gatewayAPI, "grpcroutes", (*Checker).route},
}

var (
	routePolicies = Loss{
		Feature: "RoutePolicies", Fatal: true,
		Effect: "their targets would be served without authentication, source ranges or limits",
		Fix:    "delete the protected routes and Ingresses or restrict them in another way, then delete the policies",
	}
	envoyConfigs = Loss{
		Feature: "CiliumEnvoyConfigs", Fatal: true,
		Effect: "their Services would be served without their routes and access controls",
		Fix:    "restrict the Services with network policies, then delete the configs",
	}
	routeFilters = Loss{
		Feature: "ExternalAuth and ExtensionRef filters", Effect: "their rules would respond with 500",
		Fix: "delete those rules",
	}
	hostControls = Loss{
		Feature: "access controls of a whole host", Fatal: true,
		Effect: "the Ingress would respond with 503, and the host's other Ingresses would be served without them",
		Fix:    "delete the host's Ingresses, or move them to another controller",
	}
	authServiceCA = Loss{
		Feature: "verified authentication services", Fatal: true, Effect: "their certificates would not be verified",
		Fix: "remove the annotation to accept that, or move the Ingress to another controller",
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
		"affinity-canary-behavior", "auth-always-set-cookie", "auth-proxy-set-headers", "auth-request-redirect",
		"auth-snippet", "auth-type",
		"configuration-snippet", "custom-headers", "custom-http-errors", "from-to-www-redirect", "limit-connections",
		"load-balance", "mirror-target", "proxy-connect-timeout", "proxy-next-upstream", "proxy-ssl-name",
		"proxy-ssl-secret", "relative-redirects", "server-alias",
		"session-cookie-change-on-failure", "session-cookie-domain", "session-cookie-secure", "upstream-hash-by",
	}
)

// oldVariables matches the nginx variables that Target accepts in a URL.
var oldVariables = regexp.MustCompile(`\$(scheme|host|http_host|request_uri|escaped_request_uri)\b`)

// envoyConfig skips the objects that Cilium serves or has generated. Only Causeway's
// CRDs store a status.
func (c *Checker) envoyConfig(o Object) {
	ignored := c.Chained && !o.has("status.conditions") || o.is("status.conditions.reason", "GeneratedByCilium")
	c.addIf(!ignored, envoyConfigs, o)
}

func (c *Checker) ingressClass(o Object) {
	ours := o.is("spec.controller", ownDomain+"ingress-controller") ||
		!c.Chained && o.is("spec.controller", "cilium.io/ingress-controller")
	if c.ingressClasses[o.text("metadata.name")] = ours; !ours {
		return
	}
	if o.annotated("ingressclass.kubernetes.io/is-default-class", "true") {
		c.ingressClasses[""] = true
	}
	c.ownSettings(o)
}

// ownSettings checks the annotations that Ingresses and classes share.
func (c *Checker) ownSettings(o Object) {
	const ca = "auth-url-ca-secret"
	c.addKeys(o.annotationsUnder(ownDomain, ca), authServiceCA, o)
	keys := slices.DeleteFunc(o.annotationsUnder(ownDomain, newSettings...), func(key string) bool {
		return key == ownDomain+ca
	})
	c.addKeys(keys, gatewayAnnotations, o)
}

func (c *Checker) ingress(o Object) {
	if !c.ingressClasses[cmp.Or(o.annotation("kubernetes.io/ingress.class"), o.text("spec.ingressClassName"))] {
		return
	}
	c.ownSettings(o)
	ofHost := o.annotationsUnder(nginxDomain, "server-snippet")
	if !o.annotated(nginxDomain+"auth-tls-verify-client", "off") {
		ofHost = append(ofHost, o.annotationsUnder(nginxDomain, "auth-tls-")...)
	}
	c.addKeys(ofHost, hostControls, o)
	keys := o.annotationsUnder(nginxDomain, newNginxSettings...)
	if o.annotated(nginxDomain+"proxy-ssl-verify", "on") {
		keys = append(keys, nginxDomain+"proxy-ssl-verify")
	}
	for _, key := range []string{nginxDomain + "auth-url", nginxDomain + "auth-signin"} {
		if strings.Contains(oldVariables.ReplaceAllString(o.annotation(key), ""), "$") {
			keys = append(keys, key)
		}
	}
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
		c.ownSettings(o)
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
