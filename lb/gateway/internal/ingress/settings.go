package ingress

import (
	"cmp"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"
	"k8s.io/apimachinery/pkg/util/validation"

	"causeway/lb/routing"
)

// settings are the annotations that apply to each of an Ingress's rules.
type settings struct {
	// policy is [Options.Guarded].
	policy bool

	passthrough bool
	// redirectTLS redirects the hosts in spec.tls to HTTPS, and redirectAll all.
	redirectTLS, redirectAll bool
	// regex makes every path an expression.
	regex    bool
	protocol string
	// anyHeaderNames forwards the request headers that nginx takes for invalid.
	anyHeaderNames bool
	hsts           string
	// catchAll makes the default backend serve hosts that are not the Ingress's.
	catchAll bool

	sources *routing.Sources
	limits  []routing.Filter
	cors    *routing.CORS
	auth    *routing.Auth
	basic   *routing.BasicAuth

	clientCertificate *routing.ClientCertificate
	backendTLS        *routing.BackendTLS

	// location and server are the snippets, and responseHeaders has fixed values.
	location, server snippet
	responseHeaders  routing.HeaderEdit
	errorPages       *routing.ErrorPages

	redirect *routing.Redirect
	appRoot  string
	// target replaces the path, and vhost the Host header.
	target *routing.PathEdit
	vhost  string
	prefix string

	timeout *time.Duration
	idle    time.Duration
	maxBody int64
	session *routing.Session
	canary  *routing.Canary

	balancing *routing.Balancing
	hash      []routing.HashSource
	retry     *routing.Retry
	mirror    *routing.Mirror
}

// guarded reports whether the Ingress admits only some clients.
func (s *settings) guarded() bool {
	return s.policy || s.sources != nil || s.auth != nil || s.basic != nil || s.clientCertificate != nil
}

func (t *translation) settings() *settings {
	s := &settings{
		policy:      t.Guarded,
		passthrough: t.flag(t.get(cilium+"tls-passthrough", ciliumOld+"tls-passthrough", nginx+"ssl-passthrough"), false, true),
		redirectTLS: t.flag(t.get(cilium+"force-https", ciliumOld+"force-https", nginx+"ssl-redirect"), true, true),
		redirectAll: t.flag(t.get(nginx+"force-ssl-redirect"), false, true),
		regex:       t.flag(t.get(nginx+"use-regex"), false, false),
		maxBody:     t.bodySize(t.get(nginx + "proxy-body-size")),
		protocol:    t.protocol(),
		sources:     t.sources(), limits: t.limits(), cors: t.cors(), auth: t.auth(), basic: t.basicAuth(),
		session: t.session(), canary: t.canary(),
	}
	if a := t.getCilium("force-https"); a.set() && s.redirectTLS && len(t.Spec.TLS) == 0 && !s.passthrough {
		t.warn(ReasonInvalid, "annotation %s applies only to the hosts in spec.tls, and there are none. To redirect anyway, set %sforce-ssl-redirect", a.key, nginx)
	}
	t.satisfy(s)
	s.clientCertificate, s.backendTLS = t.clientCertificate(s), t.backendTLS(s)
	s.anyHeaderNames, s.hsts = t.anyHeaderNames(), t.hsts()
	// In ingress-nginx, that takes an Ingress without rules, or a rule without a host.
	// With client certificates, it would make the handshakes of all hosts ask for one.
	forAll := t.flag(t.getOrClass(catchAll), t.CiliumClass, false) && s.clientCertificate == nil
	s.catchAll = forAll || len(t.Spec.Rules) == 0 || t.hasHostlessRule()
	t.timeouts(s)
	t.redirects(s)
	t.rewrites(s)
	t.headers(s)
	t.upstream(s)
	// A canary has the main Ingress's settings: see [translation.add].
	s.regex = s.regex && s.canary == nil
	return s
}

// anyHeaderNames defaults to what the Ingress was written for: Cilium's Envoy
// forwards names with underscores, and ingress-nginx does not.
func (t *translation) anyHeaderNames() bool {
	return t.flag(t.getOrClass(underscores), t.cilium, false)
}

// hsts returns the Strict-Transport-Security header, or "". It is opt-in because
// browsers remember it, so it cannot be taken back.
func (t *translation) hsts() string {
	const year = 365 * 24 * 60 * 60
	if !t.flag(t.getOrClass(hsts), false, false) {
		return ""
	}
	value := "max-age=" + strconv.Itoa(t.number(t.getOrClass(hstsMaxAge), 0, math.MaxInt32, year))
	if t.flag(t.getOrClass(hstsSubdomains), true, false) {
		value += "; includeSubDomains"
	}
	if t.flag(t.getOrClass(hstsPreload), false, false) {
		value += "; preload"
	}
	return value
}

func (t *translation) protocol() string {
	a := t.get(nginx + "backend-protocol")
	protocol := strings.ToUpper(a.value)
	if a.set() && !slices.Contains([]string{"HTTP", "HTTPS", "GRPC", "GRPCS"}, protocol) {
		// A misspelled HTTPS must not send requests in plain text.
		t.close(a.key, a.mustBe("HTTP, HTTPS, GRPC or GRPCS")+". For FCGI or AJP, add a web server to the pod")
	}
	return protocol
}

// nginxTimeout is ingress-nginx's default read and send timeout, in seconds.
const nginxTimeout = 60

func (t *translation) timeouts(s *settings) {
	seconds := func(a annotation, otherwise int) time.Duration {
		a.value = strings.TrimSuffix(a.value, "s")
		return time.Duration(t.number(a, 1, math.MaxInt32, otherwise)) * time.Second
	}
	// One timer covers both directions, so the longer timeout applies.
	switch read, send := t.get(nginx+"proxy-read-timeout"), t.get(nginx+"proxy-send-timeout"); {
	case send.set():
		s.idle = max(seconds(read, nginxTimeout), seconds(send, nginxTimeout))
	case read.set():
		s.idle = seconds(read, nginxTimeout)
	}
	a := t.getCilium("request-timeout")
	if !a.set() {
		return
	}
	text := a.value
	if _, err := strconv.Atoi(text); err == nil {
		text += "s"
	}
	if d, err := time.ParseDuration(text); err == nil && d >= 0 {
		s.timeout = &d
	} else {
		t.invalid(a, "a duration such as 30s, or 0s for none")
	}
}

func (t *translation) session() *routing.Session {
	name := t.get(nginx + "session-cookie-name")
	path := t.get(nginx + "session-cookie-path")
	age := t.number(t.get(nginx+"session-cookie-max-age", nginx+"session-cookie-expires"), 0, math.MaxInt32, 0)
	sameSite := t.oneOf(t.get(nginx+"session-cookie-samesite"), "None", "Lax", "Strict")
	mode := t.oneOf(t.get(nginx+"affinity-mode"), "balanced", "persistent", "persistent-drainable")
	domain := t.get(nginx + "session-cookie-domain")
	secure := t.flag(t.get(nginx+"session-cookie-secure"), false, true)
	moves := t.flag(t.get(nginx+"session-cookie-change-on-failure"), false, false)
	if t.oneOf(t.get(nginx+"affinity"), "cookie") == "" {
		return nil
	}
	s := &routing.Session{Cookie: "INGRESSCOOKIE", MaxAge: time.Duration(age) * time.Second, SameSite: sameSite}
	s.Balanced = !strings.HasPrefix(mode, "persistent")
	s.Secure = secure
	s.KeepOnFailure = !moves
	if len(validation.IsDNS1123Subdomain(strings.ToLower(strings.TrimPrefix(domain.value, ".")))) == 0 {
		s.Domain = domain.value
	} else if domain.value != "" {
		t.invalid(domain, "a domain name")
	}
	if httpguts.ValidHeaderFieldName(name.value) {
		s.Cookie = name.value
	} else if name.set() {
		t.invalid(name, "a cookie name")
	}
	if validCookiePath(path.value) {
		s.Path = path.value
	} else if path.set() {
		t.invalid(path, "a path")
	}
	return s
}

func validCookiePath(path string) bool { return validPath(path) && !strings.Contains(path, ";") }

// minCanaryTotal is also the default. ingress-nginx ignores a lower total.
const minCanaryTotal = 100

func (t *translation) canary() *routing.Canary {
	header := t.get(nginx + "canary-by-header")
	pattern := t.get(nginx + "canary-by-header-pattern")
	c := &routing.Canary{
		Header: strings.ToLower(header.value), HeaderValue: t.get(nginx + "canary-by-header-value").value,
		Cookie: t.get(nginx + "canary-by-cookie").value,
		Total:  t.number(t.get(nginx+"canary-weight-total"), minCanaryTotal, math.MaxInt32, minCanaryTotal),
	}
	c.Weight = min(t.number(t.get(nginx+"canary-weight"), 0, math.MaxInt32, 0), c.Total)
	c.IgnoresSession = t.oneOf(t.get(nginx+"affinity-canary-behavior"), "sticky", "legacy") == "legacy"
	if !t.flag(t.get(nginx+"canary"), false, true) {
		return nil
	}
	if c.Header != "" && !httpguts.ValidHeaderFieldName(c.Header) {
		t.invalid(header, "a header name")
		c.Header = ""
	}
	if t.CheckRegex(pattern.value) != nil && c.HeaderValue == "" {
		t.invalid(pattern, "a regular expression in RE2 syntax")
		c.Header = ""
	} else if c.HeaderValue == "" {
		c.HeaderPattern = pattern.value
	}
	return c
}

// ingress-nginx's defaults for CORS.
const (
	corsMethods = "GET, PUT, POST, DELETE, PATCH, OPTIONS"
	corsHeaders = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization"
	corsMaxAge  = 1728000
)

var validOrigin = regexp.MustCompile(`^(\*|[a-z][a-z0-9+.-]*://(\*\.)?[a-z0-9.-]+(:[0-9]+)?)$`)

func (t *translation) cors() *routing.CORS {
	tokens := func(name, otherwise string) []string {
		a := t.get(nginx + name)
		items := list(cmp.Or(a.value, otherwise))
		isInvalid := func(item string) bool { return !httpguts.ValidHeaderFieldName(item) }
		if slices.ContainsFunc(items, isInvalid) { // The default list could allow more than was meant.
			t.warn(ReasonInvalid, "annotation %s %s. Only its valid names apply", a.key, a.mustBe("a comma-separated list of names"))
		}
		return slices.DeleteFunc(items, isInvalid)
	}
	origins := t.get(nginx + "cors-allow-origin")
	c := &routing.CORS{
		Methods: tokens("cors-allow-methods", corsMethods), Headers: tokens("cors-allow-headers", corsHeaders), Expose: tokens("cors-expose-headers", ""),
		Credentials: t.flag(t.get(nginx+"cors-allow-credentials"), true, false),
		MaxAge:      t.number(t.get(nginx+"cors-max-age"), 0, math.MaxInt32, corsMaxAge),
	}
	if !t.flag(t.get(nginx+"enable-cors"), false, false) {
		return nil
	}
	for _, origin := range list(strings.ToLower(cmp.Or(origins.value, "*"))) {
		if validOrigin.MatchString(origin) {
			c.Origins = append(c.Origins, origin)
		} else {
			t.warn(ReasonInvalid, "annotation %s lists %.100q, which is not of the form SCHEME://HOST[:PORT]. That origin is not allowed", origins.key, origin)
		}
	}
	// ingress-nginx responds with a literal "*", for which browsers reject
	// credentials. The filter would echo the origin, and so allow any site to
	// read responses with the user's cookies.
	c.Credentials = c.Credentials && !slices.Contains(c.Origins, "*")
	if len(c.Origins) == 0 {
		return nil
	}
	return c
}

// toHTTPS is the filter that redirects plain HTTP.
var toHTTPS = routing.Filter{Redirect: routing.ToHTTPS}
