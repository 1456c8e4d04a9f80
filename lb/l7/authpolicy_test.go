package l7

import (
	"crypto/sha1"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"causeway/internal/dev/testenv"
	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

// policySite is a gateway with an Ingress to the Service web, under a RoutePolicy.
type policySite struct {
	*edge
	client http.RoundTripper
}

// newPolicySite serves the Service sso with a handler.
func newPolicySite(t *testing.T, http2 bool, sso http.HandlerFunc) policySite {
	e := newEdge(t, nil, plain)
	e.httpService(t, "web", reporter("web"), nil)
	e.httpService(t, "sso", sso, nil)
	return policySite{e, clientOf(t, e.address, http2, nil)}
}

// apply replaces the policy's spec, which is YAML. Each user's password is "secret".
func (s policySite) apply(spec string) {
	s.t.Helper()
	raw, err := yaml.YAMLToJSON([]byte("targetRefs: [{kind: Ingress, name: at-api}]\n" + spec))
	if err != nil {
		s.t.Fatal(err)
	}
	policy := &routepolicy.RoutePolicy{Spec: raw}
	sum := sha1.Sum([]byte("secret"))
	policy.Name = "guard"
	hash := ":{SHA}" + base64.StdEncoding.EncodeToString(sum[:]) + "\n"
	s.translate("web", policy, nginxIngress(s.t, "/api", ""), secretWith("users", "auth", "ann"+hash+"bob"+hash))
}

func (s policySite) get(headers ...string) outcome {
	return send(s.t, s.client, "GET http://a.test/api", headers...)
}

// jwtSpec returns the field jwt, with more of its fields.
func jwtSpec(jwks, claim, more string) string {
	return fmt.Sprintf("jwt: {providers: [{issuer: '%s', audiences: ['*'], jwks: {%s}, "+
		"claimToHeaders: [{claim: %s, header: X-User}]}], %s}", testIssuer, jwks, claim, more)
}

func (k signingKey) inline() string { return "inline: '" + k.jwks + "'" }

func (k signingKey) as(user string) string { return bearer(k.token(tokenClaims{"sub": user})) }

func withPassword(user string) string {
	return "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte(user+":secret"))
}

const (
	basicSpec    = "basicAuth: {secretRef: {name: users}, userHeader: X-User, %s}"
	forwardSpec  = "forwardAuth: {url: 'http://sso.shop.svc/', responseHeaders: [X-User]}"
	externalSpec = "externalAuth: {protocol: HTTP, backendRef: {name: sso, port: 80}, http: {allowedResponseHeaders: [X-User]}}"
)

func TestRateLimitPerUser(t *testing.T) {
	key := newSigningKey(t, "a")
	for spec, as := range map[string]func(string) string{
		jwtSpec(key.inline(), "sub", ""): key.as,
		fmt.Sprintf(basicSpec, ""):       withPassword,
		forwardSpec:                      withPassword,
		"externalAuth: {protocol: HTTP, backendRef: {name: sso, port: 80}, http: {}}": withPassword,
		externalSpec: withPassword,
	} {
		s := newPolicySite(t, false, func(w http.ResponseWriter, r *http.Request) {
			user, _, ok := r.BasicAuth()
			w.Header().Set("X-User", user)
			if !ok {
				w.WriteHeader(http.StatusUnauthorized)
			}
		})
		s.apply(spec + "\nrateLimits: [{requests: 1, per: 1h, by: Header, header: X-User}, {requests: 4, per: 1h}]")
		got := fmt.Sprint(s.get("X-User: ann").StatusCode, s.get(as("ann")).StatusCode,
			s.get(as("ann"), "X-User: 1").StatusCode, s.get(as("bob")).StatusCode, s.get().StatusCode)
		want(t, spec, got, "401 200 429 200 429")
	}
}

func TestListenersRateLimitWaitsForTheRulesAuthentication(t *testing.T) {
	limited := plain
	key := newSigningKey(t, "a")
	limited.Filters = []routing.Filter{{RateLimit: &routing.RateLimit{Requests: 1, Per: time.Hour, Header: "x-user"}}}
	s := newPolicySite(t, false, http.NotFound)
	s.listen(limited)
	s.apply(jwtSpec(key.inline(), "sub", ""))
	for _, status := range []int{404, 429} {
		want(t, "without authentication", send(t, s.client, "GET http://a.test/", "X-User: ann").StatusCode, status)
	}
	want(t, "users", fmt.Sprint(s.get(key.as("ann")).StatusCode, s.get(key.as("ann"), "X-User: 1").StatusCode,
		s.get(key.as("bob")).StatusCode), "200 429 200")
}

func TestRateLimitWaitsForAnyBackendsService(t *testing.T) {
	e := newEdge(t, nil, plain)
	a := e.httpService(t, "a", nil, nil)
	b := e.httpService(t, "b", nil, nil)
	check, _ := e.doorman(t, "k")
	rule := under("/", a, routing.Filter{RateLimit: &routing.RateLimit{Requests: 1, Per: time.Hour, Header: "x-user"}})
	rule.Backends = append(rule.Backends, b)
	e.route(routing.KindHTTPRoute, "web", rule)
	e.putRows(filtersRow(a.ServicePort, check), filtersRow(b.ServicePort, check))
	c := clientOf(t, e.address, false, nil)
	for i, status := range []int{200, 429, 429} {
		want(t, "one user", send(t, c, "GET http://a.test/", "Key: k", fmt.Sprint("X-User: ", i)).StatusCode, status)
	}
}

func TestRateLimitWaitsForAGRPCAuthorizer(t *testing.T) {
	atEverySite(t, func(t *testing.T, s *site) {
		backend, _, _ := serveGRPCAuthorizer(t, s.running)
		s.protect(routing.Filter{RateLimit: &routing.RateLimit{Requests: 1, Per: time.Hour, Header: "x-user"}},
			externalAuth(routing.ExternalAuth{Backend: backend, GRPC: true}))
		for i, status := range []int{200, 429} {
			want(t, "one user", s.ask("GET /", "Authorization: ann", fmt.Sprint("X-User: ", i)).StatusCode, status)
		}
	})
}

func preflightFor(method string, more ...string) []string {
	return append(more, "Origin: https://app.test", "Access-Control-Request-Method: "+method)
}

func TestPassPreflights(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		for _, spec := range []string{basicSpec, jwtSpec(newSigningKey(t, "a").inline(), "sub", "%s")} {
			s := newPolicySite(t, http2, http.NotFound)
			const line = "OPTIONS http://a.test/api"
			ask := func(line string, more ...string) outcome {
				return send(t, s.client, line, preflightFor("PUT", more...)...)
			}
			s.apply(fmt.Sprintf(spec, ""))
			want(t, "by default", ask(line).StatusCode, 401)
			spec = fmt.Sprintf(spec, "passPreflights: true")
			s.apply(spec + "\nrateLimits: [{requests: 1, per: 1h, by: Header, header: X-User}]")
			for range 2 {
				got := ask(line, "X-User: root")
				want(t, "a preflight", fmt.Sprint(got.StatusCode, got.seen.Header["X-User"]), "200 []")
			}
			want(t, "plain OPTIONS", send(t, s.client, line).StatusCode, 401)
			want(t, "GET", ask("GET http://a.test/api").StatusCode, 401)
			want(t, "with a body", ask(line+" body").StatusCode, 401)
			want(t, "with an override", ask(line, "X-HTTP-Method-Override: GET").StatusCode, 401)
			want(t, "with a bad token", ask(line, bearer("x")).StatusCode, 401)
			s.apply(spec + "\ndirectResponse: {status: 200, body: private}")
			want(t, "a direct response", ask(line).StatusCode, 403)
		}
	})
}

func TestPreflightMatchesByRequestedMethod(t *testing.T) {
	atEverySite(t, func(t *testing.T, s *site) {
		status := func(method string, filters ...routing.Filter) int {
			c := s.routeWith(filters...)
			c.Route.Rules[0].Matches[0].Method = "PUT"
			s.put(c)
			return s.ask("OPTIONS /", preflightFor(method)...).StatusCode
		}
		cors := routing.Filter{CORS: &routing.CORS{Origins: []string{"*"}, Methods: []string{"PUT"}}}
		want(t, "the rule's method", status("PUT", cors), 204)
		want(t, "another method", status("DELETE", cors), 404)
		want(t, "without a CORS filter", status("PUT"), 404)
	})
}

func TestFailedJWKSFetchIsInTheStatus(t *testing.T) {
	s := newPolicySite(t, false, http.NotFound)
	key := newSigningKey(t, "a")
	s.apply(jwtSpec("url: 'http://sso.shop.svc/kyes?key=private'", "sub", ""))
	want(t, "a token", s.get(key.as("ann")).StatusCode, 503)
	got := strings.Join(s.admin.status().Problems, "\n")
	for _, part := range []string{"RoutePolicy", "shop/guard", "http://sso.shop.svc/kyes: ", "status 404", "get 503"} {
		if !strings.Contains(got, part) {
			t.Errorf("%q lacks %q", got, part)
		}
	}
	s.apply(jwtSpec("url: 'http://sso.shop.svc/keys'", "sub", ""))
	want(t, "problems with another URL", len(s.admin.status().Problems), 0)
}

func TestKeyIsReplacedUnderItsID(t *testing.T) {
	t.Parallel()
	keys := []signingKey{newSigningKey(t, "a"), newSigningKey(t, "a")}
	var fetches atomic.Int32
	s := newPolicySite(t, false, func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, keys[min(fetches.Add(1)-1, 1)].jwks)
	})
	s.apply(jwtSpec("url: 'http://sso.shop.svc/'", "sub", ""))
	want(t, "the old key", s.get(keys[0].as("ann")).StatusCode, 200)
	testenv.Eventually(t, "the new key is accepted", func() bool { return s.get(keys[1].as("ann")).StatusCode == 200 })
	want(t, "fetches", fetches.Load(), 2)
}

func TestClaimUnderAKeyWithDots(t *testing.T) {
	s := newPolicySite(t, false, http.NotFound)
	key := newSigningKey(t, "a")
	s.apply(jwtSpec(key.inline(), "kubernetes.io.pod.name", ""))
	token := key.token(tokenClaims{"kubernetes.io": tokenClaims{"pod": tokenClaims{"name": "web-0"}}})
	want(t, "the header", s.get(bearer(token)).seen.Header.Get("X-User"), "web-0")
}

func TestAuthorizersCookiesAndRedirectsReachTheClient(t *testing.T) {
	s := newPolicySite(t, false, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Set-Cookie", "session=new")
		if r.Header.Get("Authorization") == "" {
			http.Redirect(w, r, "https://login.test/", http.StatusSeeOther)
		}
	})
	summary := func(o outcome) string { return fmt.Sprint(o.StatusCode, o.Header["Set-Cookie"], o.Header["Location"]) }
	for _, spec := range []string{externalSpec, forwardSpec} {
		s.apply(spec)
		want(t, spec, summary(s.get(withPassword("ann"))), "200 [session=new] []")
		want(t, spec, summary(s.get()), "303 [session=new] [https://login.test/]")
	}
	s.translate("web", nginxIngress(t, "/api", "@auth-url: http://sso.shop.svc.cluster.local/"))
	want(t, "an Ingress's auth-url", summary(s.get()), "500 [] []")
}
