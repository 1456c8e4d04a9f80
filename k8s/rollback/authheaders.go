package rollback

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// authHeaders are the request headers that authentication may set on any route.
// Translating the objects would tell on which, but needs their Secrets.
type authHeaders struct {
	names []string
	// all is set if an authorization server chooses them.
	all bool
}

var headerName = regexp.MustCompile(`[\w.-]+`)

func (h *authHeaders) add(kind string, o Object) {
	switch kind {
	case "RoutePolicy":
		for _, field := range []string{"basicAuth.userHeader", "jwt.providers.claimToHeaders.header", "forwardAuth.responseHeaders"} {
			h.names = append(h.names, o.texts("spec."+field)...)
		}
		h.addServers(o.objects("spec.externalAuth"))
	case "HTTPRoute":
		h.addServers(o.objects("spec.rules.filters.externalAuth"))
		h.addServers(o.objects("spec.rules.backendRefs.filters.externalAuth"))
	case "Ingress":
		if a := o.annotations(); a[nginx+"auth-url"] != "" { // A snippet can rename the server's headers.
			words := a[nginx+"auth-response-headers"] + " " + a[nginx+"configuration-snippet"]
			h.names = append(h.names, headerName.FindAllString(words, -1)...)
		}
	case "CiliumEnvoyConfig", "CiliumClusterwideEnvoyConfig":
		resources := fmt.Sprint(o.at("spec.resources"))
		h.all = h.all || strings.Contains(resources, "ext_authz") || strings.Contains(resources, "jwt_authn")
	}
}

func (h *authHeaders) addServers(servers []Object) {
	for _, s := range servers {
		allowed := s.texts("http.allowedResponseHeaders")
		h.names, h.all = append(h.names, allowed...), h.all || len(allowed) == 0
	}
}

func (h *authHeaders) has(name string) bool {
	name = strings.ToLower(name)
	return h.all || name == "client-cert" || strings.HasPrefix(name, "ssl-client-") ||
		slices.ContainsFunc(h.names, func(set string) bool { return strings.EqualFold(set, name) })
}
