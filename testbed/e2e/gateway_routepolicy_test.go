package e2e

import (
	"fmt"
	"net/netip"
	"strings"
)

// siteUsers has the user alice with the password "secret".
const siteUsers = `{apiVersion: v1, kind: Secret, metadata: {name: users}, type: example.com/htpasswd,
  stringData: {.htpasswd: 'alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ='}}`

func sitePolicy(name, kind, fields string) string {
	return fmt.Sprintf(`{apiVersion: causeway.io/v1, kind: RoutePolicy, metadata: {name: %s},
  spec: {targetRefs: [{kind: %s, name: web}], %s}}`, name, kind, fields)
}

// routePolicies protects the route and the Service of [site.sample], whose Gateway
// is at edge.
func (s site) routePolicies(edge netip.Addr) {
	curl := func(url string, more ...string) []string {
		return append([]string{"curl", "-sg", "--noproxy", "*", "--max-time", "10", "-o", "/dev/null", "-w", "%{http_code}", url}, more...)
	}
	outside := func(more ...string) string {
		url := fmt.Sprintf("http://%s/hostname", netip.AddrPortFrom(edge, 80))
		out, _ := run(s.T, s.bed, "world", curl(url, append(more, "-H", "Host: web.example")...)...)
		return strings.TrimSpace(out)
	}
	inside := func(more ...string) string {
		exec := []string{"--context", "east", "-n", s.namespace, "exec", "client", "--"}
		out, _ := s.try("", append(exec, curl("http://web/hostname", more...)...)...)
		return strings.TrimSpace(out)
	}
	expect := func(what, want string, client func(...string) string, more ...string) {
		s.Helper()
		s.eventually(what, func() string {
			if got := client(more...); got != want {
				return fmt.Sprintf("status %q, want %s", got, want)
			}
			return ""
		})
	}
	const (
		login  = "basicAuth: {secretRef: {name: users}}"
		closed = `conditions[?(@.type=="causeway.io/Closed")].status`
	)
	alice := []string{"-u", "alice:secret"}

	s.create("east", sitePod("client", "client"), sitePolicy("login", "HTTPRoute", login))
	expect("a route whose policy lacks its Secret", "503", outside, alice...)
	s.waitField("routepolicy/login", `.status.conditions[?(@.type=="Accepted")].reason`, "Invalid")
	s.waitField("httproute/web", ".status.parents[0]."+closed, "True")

	s.create("east", siteUsers)
	expect("a route with a password", "200", outside, alice...)
	expect("a route without a password", "401", outside)
	s.waitField("routepolicy/login", ".status.ancestors[0].conditions[*].status", "True True")
	s.waitField("httproute/web", ".status.parents[0]."+closed, "")
	expect("a pod, which the route does not concern", "200", inside)

	s.create("east", sitePolicy("login", "Service", login))
	expect("a Service without a password", "401", inside)
	expect("a Service with a password", "200", inside, alice...)
	expect("a gateway's request to that Service", "401", outside)

	// Each client gets one request an hour, whichever node it reaches.
	s.create("east", sitePolicy("limit", "Service", "rateLimits: [{requests: 1, per: 1h}]"),
		sitePolicy("edge-limit", "HTTPRoute", "rateLimits: [{requests: 1, per: 1h, status: 418}]"))
	expect("a Service's rate limit", "429", inside, alice...)
	expect("a route's rate limit", "418", outside, alice...)

	s.in("east", "delete", "routepolicies", "--all")
	expect("a route without policies", "200", outside)
	expect("a Service without policies", "200", inside)
}
