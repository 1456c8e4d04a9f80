package gatewaycheck

import (
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"

	"causeway/k8s/objects"
	"causeway/lb/gateway"
	"causeway/lb/routing"
)

const (
	nginxPrefix   = "nginx.ingress.kubernetes.io/"
	nameLabel     = "app.kubernetes.io/name"
	instanceLabel = "app.kubernetes.io/instance"
)

// nginxApps are the values of nameLabel in the charts of ingress-nginx, RKE2 and
// Bitnami, and nginxConfigMaps the names in manifests without labels.
var (
	nginxApps       = []string{"ingress-nginx", "rke2-ingress-nginx", "nginx-ingress-controller"}
	nginxConfigMaps = []string{"ingress-nginx-controller", "nginx-configuration", "nginx-load-balancer-microk8s-conf"}
)

// globalSetting is an entry of ingress-nginx's ConfigMap that needs a replacement.
type globalSetting struct {
	key, instead string
	// protects is set if it keeps requests from backends.
	protects bool
	// overrides are the annotations that replace it for one Ingress.
	overrides []string
	// replacedBy reports whether a filter takes its place.
	replacedBy func(routing.Filter) bool
}

func allows(f routing.Filter) bool { return f.Sources != nil && len(f.Sources.Allow) > 0 }
func denies(f routing.Filter) bool { return f.Sources != nil && len(f.Sources.Deny) > 0 }

func asksServer(f routing.Filter) bool { return f.Auth != nil || f.ExternalAuth != nil || f.JWT != nil }

func redirectsToHTTPS(f routing.Filter) bool { return f.Redirect != nil && f.Redirect.IfPlain }

const (
	useAllowlist = "Set causeway.io/source-ranges on the IngressClass, or allowlist-source-range on each Ingress"
	useDenylist  = "Set denylist-source-range on each Ingress, or use a RoutePolicy's sourceRanges"
	noFirewall   = "There is no web application firewall: run one as the backend, or behind auth-url"
	readSnippet  = "Check whether it restricts access. If so use a RoutePolicy, and then remove the setting"
	useMatches   = "Use an HTTPRoute's header matches with a RoutePolicy's directResponse"
)

var allowlists = []string{"allowlist-source-range", "whitelist-source-range"}

var globalSettings = []globalSetting{
	{
		"global-auth-url", "Set auth-url on each Ingress, or use a RoutePolicy's forwardAuth",
		true, []string{"auth-url"}, asksServer,
	},
	{"allowlist-source-range", useAllowlist, true, allowlists, allows},
	{"whitelist-source-range", useAllowlist, true, allowlists, allows},
	{"denylist-source-range", useDenylist, true, []string{"denylist-source-range"}, denies},
	{"block-cidrs", useDenylist, true, nil, denies},
	{
		"force-ssl-redirect", "Set force-ssl-redirect on each Ingress",
		true, []string{"force-ssl-redirect"}, redirectsToHTTPS,
	},
	{"enable-modsecurity", noFirewall, true, []string{"enable-modsecurity"}, nil},
	{key: "block-user-agents", instead: useMatches, protects: true},
	{key: "block-referers", instead: useMatches, protects: true},
	{key: "http-snippet", instead: readSnippet, protects: true},
	{key: "server-snippet", instead: readSnippet, protects: true},
	{key: "location-snippet", instead: readSnippet, protects: true},
	{key: "plugins", instead: "Lua does not run: move access checks to a server behind auth-url", protects: true},

	{key: "add-headers", instead: "Set custom-headers on each Ingress"},
	{key: "custom-http-errors", instead: "Use a RoutePolicy's errorPages"},
	{key: "enable-brotli", instead: "Use a RoutePolicy's compression"},
	{key: "enable-real-ip", instead: "Set causeway.io/trusted-proxies on the IngressClass"},
	{key: "enable-underscores-in-headers", instead: "Set causeway.io/underscores-in-headers on the IngressClass"},
	{key: "hide-headers", instead: "Use proxy_hide_header in each Ingress's configuration-snippet"},
	{key: "hsts", instead: "Set causeway.io/hsts on the IngressClass"},
	{key: "proxy-body-size", instead: "Set proxy-body-size on each Ingress. The default is no limit"},
	{key: "proxy-set-headers", instead: "Use proxy_set_header in each Ingress's configuration-snippet"},
	{key: "use-forwarded-headers", instead: "Set causeway.io/trusted-proxies on the IngressClass"},
	{key: "use-gzip", instead: "Use a RoutePolicy's compression"},
	{key: "use-proxy-protocol", instead: "Set causeway.io/proxy-protocol on the IngressClass"},
}

// nginxInstance is the ConfigMap of one installation of ingress-nginx.
type nginxInstance struct {
	configMap *corev1.ConfigMap
	settings  []globalSetting
}

func isNginxConfigMap(m *corev1.ConfigMap) bool {
	return slices.Contains(nginxApps, m.Labels[nameLabel]) || slices.Contains(nginxConfigMaps, m.Name)
}

// nginxControllers finds ingress-nginx's ConfigMaps, and reports their settings.
func (c *check) nginxControllers() (instances []nginxInstance) {
	for _, m := range all[*corev1.ConfigMap](c) {
		if !isNginxConfigMap(m) || isStreamConfigMap(m) {
			continue
		}
		instance := nginxInstance{configMap: m}
		for _, s := range globalSettings {
			if inEffect(m.Data[s.key]) {
				instance.settings = append(instance.settings, s)
				c.report.Settings = append(c.report.Settings, Setting{objects.IDOf(m), s.key, s.protects, s.instead})
			}
		}
		instances = append(instances, instance)
	}

	switch {
	case instances != nil || !slices.ContainsFunc(all[*networkingv1.Ingress](c), c.looksLikeNginx):
	case c.nginxHidden:
		c.report.Errors = append(c.report.Errors, "you may not read ingress-nginx's ConfigMap, which can protect Ingresses "+
			"with global-auth-url or an allow list: repeat the check as a user who may, or with -f and a copy of it")
	default:
		c.note("ingress-nginx's ConfigMap was not found. If it has global-auth-url or an allow list, Ingresses " +
			"would lose that protection")
	}
	return instances
}

func inEffect(value string) bool {
	value = strings.ToLower(strings.Join(strings.Fields(value), ""))
	return !slices.Contains([]string{"", "false", "0", "0.0.0.0/0,::/0", "::/0,0.0.0.0/0"}, value)
}

func (c *check) looksLikeNginx(ing *networkingv1.Ingress) bool {
	name := c.classOf(ing)
	if class := c.class(name); class != nil {
		return isNginx(class.Spec.Controller)
	}
	for key := range ing.Annotations {
		if strings.HasPrefix(key, nginxPrefix) {
			return true
		}
	}
	return strings.Contains(name, "nginx")
}

// mayServe reports whether an installation may be the one that serves an Ingress. A
// class that is already Causeway's has lost the settings, or never had them.
func (c *check) mayServe(n nginxInstance, ing *networkingv1.Ingress) bool {
	name := c.classOf(ing)
	class := c.class(name)
	if class == nil {
		return name != ciliumClass && name != gateway.ClassName
	}
	own := n.configMap.Labels[instanceLabel]
	other := class.Labels[instanceLabel]
	return isNginx(class.Spec.Controller) && (own == "" || other == "" || own == other)
}

// lostSettings returns the access controls that an Ingress has only from a ConfigMap.
func (c *check) lostSettings(ing *networkingv1.Ingress, instances []nginxInstance, out outcome) (lost []Finding) {
	for _, n := range instances {
		for _, s := range n.settings {
			if s.protects && c.mayServe(n, ing) && !s.isOverridden(ing) && out.servesWithout(objects.IDOf(ing), s) {
				lost = append(lost, Finding{Verdict: Exposed, Message: fmt.Sprintf(
					"%s in %s applies to it, and Causeway does not read that. %s",
					s.key, objects.IDOf(n.configMap), s.instead)})
			}
		}
	}
	return lost
}

func (s globalSetting) isOverridden(ing *networkingv1.Ingress) bool {
	if s.key == "global-auth-url" && ing.Annotations[nginxPrefix+"enable-global-auth"] == "false" {
		return true
	}
	return slices.ContainsFunc(s.overrides, func(name string) bool { return ing.Annotations[nginxPrefix+name] != "" })
}

// servesWithout reports whether an Ingress has a rule that reaches a backend
// without a replacement for a setting. A closed rule counts, since it is to be fixed.
func (out outcome) servesWithout(id routing.ID, s globalSetting) bool {
	route := out.routes[id]
	if route == nil {
		return false
	}
	isAllowlist := slices.Contains(allowlists, s.key)
	if g := out.gateways[route.Parents[0].Listener.Of]; isAllowlist && g != nil && len(g.SourceRanges) > 0 {
		return false
	}
	return slices.ContainsFunc(route.Rules, func(r routing.Rule) bool {
		isChallenge := len(r.Matches) > 0 && strings.HasPrefix(r.Matches[0].Path, "/.well-known/acme-challenge")
		return r.Canary == nil && !isChallenge && (len(r.Backends) > 0 || r.Closed != nil) &&
			(s.replacedBy == nil || !slices.ContainsFunc(r.Filters, s.replacedBy))
	})
}
