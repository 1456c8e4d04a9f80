package ingress

import (
	"cmp"
	"errors"
	"net/url"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"
	"k8s.io/apimachinery/pkg/util/validation"

	"causeway/lb/routing"
)

// reference returns the object that an annotation names as NAME or NAMESPACE/NAME,
// if the Ingress may use it.
func (t *translation) reference(kind string, a annotation) (routing.ID, error) {
	id, err := ParseReference(kind, t.Namespace, a.value)
	if err == nil {
		err = t.Resolver.Permit(t.id, id)
	}
	return id, err
}

// ParseReference parses NAMESPACE/NAME, or a NAME in the given namespace.
func ParseReference(kind, namespace, text string) (routing.ID, error) {
	id := routing.ID{Kind: kind, Namespace: namespace, Name: text}
	if namespace, name, ok := strings.Cut(text, "/"); ok {
		id.Namespace = namespace
		id.Name = name
	}
	if len(validation.IsDNS1123Label(id.Namespace))+len(validation.IsDNS1123Subdomain(id.Name)) > 0 {
		return id, errors.New("it must name a " + kind + " as NAME or NAMESPACE/NAME")
	}
	return id, nil
}

// basicAuth reads auth-type and the annotations that go with it.
func (t *translation) basicAuth() *routing.BasicAuth {
	kind := t.get(nginx + "auth-type")
	secret := t.get(nginx + "auth-secret")
	layout := t.get(nginx + "auth-secret-type")
	realm := t.get(nginx + "auth-realm")
	key, knownLayout := map[string]string{"": "auth", "auth-file": "auth", "auth-map": ""}[layout.value]
	switch {
	case kind.value == "" && secret.value == "":
		return nil
	case kind.value == "":
		t.close(secret.key, "is set without auth-type")
	case kind.value != "basic":
		t.close(kind.key, kind.mustBe("basic")+". For digest, use basic over HTTPS, or auth-url")
	case secret.value == "":
		t.close(kind.key, "is set without auth-secret")
	case !knownLayout:
		t.close(layout.key, layout.mustBe("auth-file or auth-map"))
	default:
		id, err := t.reference(routing.KindSecret, secret)
		if err == nil {
			id, err = t.Resolver.Users(id, key)
		}
		if err != nil {
			t.close(secret.key, "cannot be used: "+err.Error())
			break
		}
		if !httpguts.ValidHeaderFieldValue(realm.value) {
			t.invalid(realm, "a text without control characters")
			realm.value = ""
		}
		return &routing.BasicAuth{Users: id, Realm: realm.value}
	}
	return nil
}

// satisfy handles "any", with which one of several access controls is enough.
func (t *translation) satisfy(s *settings) {
	a := t.get(nginx + "satisfy")
	allowlist := s.sources != nil && len(s.sources.Allow) > 0
	switch authenticates := s.auth != nil || s.basic != nil; {
	case !a.set() || a.value == "all":
	case a.value != "any":
		t.close(a.key, a.mustBe("all or any"))
	case s.auth != nil && s.basic != nil:
		t.close(a.key, "is any, which is not supported for two kinds of authentication. Keep one of them")
	case authenticates && allowlist:
		// Everyone who gets in this way also got in with ingress-nginx.
		t.warn(ReasonUnsupported, "annotation %s is any, but clients in the allow list must authenticate too. "+
			"To exempt them, add an Ingress with another host and only the allow list", a.key)
		s.sources.Allow = nil
		if len(s.sources.Deny) == 0 {
			s.sources = nil
		}
	case !authenticates && s.sources == nil:
		t.close(a.key, "is any, but the Ingress has no access control of its own. If it relies on ingress-nginx's "+
			"ConfigMap, set auth-url or allowlist-source-range here")
	}
}

var verifyModes = []string{"on", "off", "optional", "optional_no_ca"}

// maxDepth is OpenSSL's default limit for a chain.
const maxDepth = 100

// clientCertificate reads the auth-tls annotations, which apply to whole hosts.
func (t *translation) clientCertificate(s *settings) *routing.ClientCertificate {
	secret := t.get(nginx + "auth-tls-secret")
	mode := t.get(nginx + "auth-tls-verify-client")
	subject := t.get(nginx + "auth-tls-match-cn")
	page := t.get(nginx + "auth-tls-error-page")
	depth := t.get(nginx + "auth-tls-verify-depth")
	forward := t.get(nginx + "auth-tls-pass-certificate-to-upstream")
	reject := func(a annotation, problem string) *routing.ClientCertificate {
		t.close(a.key, problem)
		t.noteGuard(a.key, s)
		return nil
	}
	if on, _ := parseBool(mode.value); on {
		mode.value = "on" // ingress-nginx falls back to that, and charts rely on it.
	}
	given := []annotation{secret, mode, subject, page, depth, forward}
	first := slices.IndexFunc(given, func(a annotation) bool { return a.value != "" })
	switch {
	case first < 0 || (mode.value == "off" && subject.value == ""):
		return nil
	case secret.value == "":
		return reject(given[first], "is set without auth-tls-secret")
	case mode.value == "off":
		return reject(subject, "needs client certificates, but auth-tls-verify-client is off")
	case !slices.Contains(verifyModes, cmp.Or(mode.value, "on")):
		return reject(mode, mode.mustBe("one of "+strings.Join(verifyModes, ", ")))
	case subject.value != "" && (!strings.Contains(subject.value, "CN=") || t.CheckRegex(subject.value) != nil):
		return reject(subject, subject.mustBe(`an RE2 expression such as "CN=(alice|bob)"`))
	}
	c := &routing.ClientCertificate{
		Subject: subject.value, Nginx: true, Forward: t.flag(forward, false, false),
		Depth: new(max(t.number(depth, 0, maxDepth, 1), 1)),
		// In ingress-nginx, a client without a certificate has no subject that could match.
		Optional:  strings.HasPrefix(mode.value, "optional") && subject.value == "",
		AnyIssuer: mode.value == "optional_no_ca" && subject.value == "",
	}
	id, err := t.reference(routing.KindSecret, secret)
	if err == nil {
		c.CAs, err = t.Resolver.CAs(id)
	}
	if err == nil {
		c.CRL, err = t.Resolver.CRL(id)
	}
	if err != nil {
		return reject(secret, "cannot be used: "+err.Error())
	}
	t.referenced += len(c.CAs) + len(c.CRL)
	u, err := url.Parse(page.value)
	if err == nil && visible(page.value) && !strings.Contains(page.value, "$") && u.Host != "" && isHTTP(u) {
		c.ErrorPage = page.value
	} else if page.value != "" {
		t.invalid(page, "an http or https URL without variables")
	}
	return c
}

func isHTTP(u *url.URL) bool { return u.Scheme == "http" || u.Scheme == "https" }

// backendTLS reads the proxy-ssl annotations, or returns nil if there are none.
func (t *translation) backendTLS(s *settings) *routing.BackendTLS {
	secret := t.get(nginx + "proxy-ssl-secret")
	verify := t.get(nginx + "proxy-ssl-verify")
	name := t.get(nginx + "proxy-ssl-name")
	tls := &routing.BackendTLS{Hostname: name.value, Unverified: verify.value == "" || !t.flag(verify, false, true)}
	if name.value != "" && len(validation.IsDNS1123Subdomain(strings.ToLower(name.value))) > 0 {
		t.invalid(name, "a host name without variables")
		tls.Hostname = ""
	}
	switch err := t.readBackendSecret(tls, secret); {
	case err != nil && tls.Unverified:
		t.warn(ReasonCertificate, "annotation %s cannot be used: %v. Backends get no client certificate until that "+
			"is fixed", secret.key, err)
	case err != nil:
		t.close(verify.key, "needs a usable proxy-ssl-secret: "+err.Error())
		t.noteGuard(verify.key, s)
	}
	if secret.value == "" && tls.Hostname == "" {
		return nil
	}
	return tls
}

func (t *translation) readBackendSecret(tls *routing.BackendTLS, secret annotation) error {
	if secret.value == "" && tls.Unverified {
		return nil
	}
	id, err := t.reference(routing.KindSecret, secret)
	if err == nil && !tls.Unverified {
		tls.CAs, err = t.Resolver.CAs(id)
		t.referenced += len(tls.CAs)
	}
	// A Secret with only ca.crt is for verification alone.
	if err == nil && !t.Resolver.LacksKey(id) {
		if err = t.Resolver.Certificate(id); err == nil {
			tls.ClientCertificate = id
		}
	}
	return err
}

// tlsTo returns the proxy-ssl settings for one backend. Without proxy-ssl-name,
// its certificate must have the Service's name.
func tlsTo(b routing.Backend, tls routing.BackendTLS) *routing.BackendTLS {
	switch {
	case tls.Hostname != "":
	case b.External != "":
		tls.Hostname = b.External[:strings.LastIndexByte(b.External, ':')]
	case !tls.Unverified:
		tls.Hostname = b.Service.Name + "." + b.Service.Namespace + ".svc"
	}
	return &tls
}
