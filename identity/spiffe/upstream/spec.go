package upstream

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"
)

// Kinds of upstream, which are the schemes of their URLs.
const (
	CertManager = "cert-manager"
	Vault       = "vault"
)

// Vault's auth methods, which are also their default mounts.
const (
	authKubernetes = "kubernetes"
	authAppRole    = "approle"
	authToken      = "token"
)

const (
	// defaultLifetime leaves two days to repair an upstream after the first
	// failed renewal.
	defaultLifetime          = 72 * time.Hour
	minLifetime, maxLifetime = 5 * time.Minute, 365 * 24 * time.Hour
)

// Pattern matches every valid URL. It excludes user information, white space,
// and the "$(" that the kubelet expands in arguments.
const Pattern = `(vault://|cert-manager:)[\]\[A-Za-z0-9._:/?&=%-]+`

// Spec is the parsed URL of an upstream:
//
//	cert-manager:KIND[.GROUP]/NAME[?OPTIONS]
//	vault://HOST[:PORT]/MOUNT[?OPTIONS]
//
// It never holds a credential.
type Spec struct {
	// Scheme is CertManager or Vault.
	Scheme string
	// Group, Kind and Name are a cert-manager issuerRef.
	Group, Kind, Name string
	// Secret or Dir holds credentials and CA certificates; see [Items].
	Secret, Dir string

	text      string
	lifetime  time.Duration
	constrain bool
	vault     vaultSpec
}

// String returns the URL without its options.
func (s *Spec) String() string {
	name, _, _ := strings.Cut(s.text, "?")
	return name
}

func matches(pattern, text string) bool {
	return regexp.MustCompile("^(" + pattern + ")$").MatchString(text)
}

const (
	namePattern = `[a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?`
	pathPattern = `\w[\w.-]*(/\w[\w.-]*)*`
)

// Parse parses an upstream's URL. Errors quote no option's value, in case a
// credential was put there.
func Parse(text string) (*Spec, error) {
	u, err := url.Parse(text)
	if err != nil || !matches(Pattern, text) {
		return nil, errors.New("want cert-manager:KIND/NAME or vault://HOST:PORT/MOUNT?OPTIONS")
	}
	query, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return nil, errors.New("its options are not of the form NAME=VALUE&NAME=VALUE")
	}
	o := &options{values: query}
	s := &Spec{Scheme: u.Scheme, text: text, Secret: o.take("secret", namePattern), Dir: o.take("dir", `/.*`)}
	s.constrain = o.take("constrain", "true|false") == "true"
	if lifetime := o.take("lifetime", ".+"); lifetime != "" {
		s.lifetime, err = time.ParseDuration(lifetime)
		if err != nil || s.lifetime < minLifetime ||
			s.lifetime > maxLifetime {
			return nil, errors.New("lifetime must be a duration from 5m to 8760h")
		}
	}
	if s.Secret != "" && s.Dir != "" {
		return nil, errors.New("the options secret and dir exclude each other")
	}
	if s.Scheme == Vault {
		err = s.parseVault(u, o)
	} else {
		err = s.parseIssuerRef(u.Opaque)
	}
	if len(o.values) > 0 {
		return nil, fmt.Errorf("%s has no option %.20q", s.Scheme, slices.Min(slices.Collect(maps.Keys(o.values))))
	}
	if err = cmp.Or(o.err, err); err != nil {
		return nil, err
	}
	return s, nil
}

type options struct {
	values url.Values
	err    error
}

// take removes an option and returns its value.
func (o *options) take(name, pattern string) string {
	values := o.values[name]
	delete(o.values, name)
	if len(values) == 0 {
		return ""
	}
	if len(values) > 1 || !matches(pattern, values[0]) {
		o.err = fmt.Errorf("the option %s is repeated or has an invalid value", name)
	}
	return values[0]
}

func (s *Spec) parseIssuerRef(ref string) error {
	if !matches(`[A-Z][A-Za-z0-9]*(\.`+namePattern+`)?/`+namePattern, ref) {
		return errors.New("want cert-manager:Issuer/NAME, cert-manager:ClusterIssuer/NAME or cert-manager:KIND.GROUP/NAME")
	}
	s.Kind, s.Name, _ = strings.Cut(ref, "/")
	s.Kind, s.Group, _ = strings.Cut(s.Kind, ".")
	if s.Group == "" && s.Kind != "Issuer" && s.Kind != "ClusterIssuer" {
		return fmt.Errorf("an external issuer needs its API group: cert-manager:%s.GROUP/%s", s.Kind, s.Name)
	}
	s.Group = cmp.Or(s.Group, "cert-manager.io")
	return nil
}

func (s *Spec) parseVault(u *url.URL, o *options) error {
	v := &s.vault
	v.host = u.Host
	v.mount = strings.Trim(u.Path, "/")
	v.auth = cmp.Or(o.take("auth", authKubernetes+"|"+authAppRole+"|"+authToken), authKubernetes)
	v.authMount = cmp.Or(o.take("auth-mount", pathPattern), v.auth)
	v.role, v.issuer = o.take("role", `\w[\w.-]*`), o.take("issuer", `\w[\w.-]*`)
	v.namespace, v.serverName = o.take("namespace", pathPattern+"/?"), o.take("server-name", namePattern)
	switch {
	case u.Hostname() == "" || !matches(pathPattern, v.mount):
		return errors.New("want vault://HOST:PORT/MOUNT, where MOUNT is the PKI engine's path")
	case (v.auth == authKubernetes) != (v.role != ""):
		return errors.New("the option role is required with Kubernetes auth, the default, and only there; " +
			"the other methods are auth=approle and auth=token")
	case v.auth != authKubernetes && s.Secret == "" && s.Dir == "":
		return errors.New("AppRole and token auth need the option secret, or dir without Kubernetes")
	}
	return nil
}

// CheckInstalled rejects what the installed controller cannot use.
func (s *Spec) CheckInstalled() error {
	if s.Dir != "" {
		return errors.New("the controller's pod has no directory for the option dir: use secret")
	}
	return nil
}

// CheckStandalone rejects what needs Kubernetes.
func (s *Spec) CheckStandalone() error {
	if s.Scheme != Vault || s.Secret != "" || s.vault.auth == authKubernetes {
		return errors.New("without Kubernetes, use Vault with auth=approle or auth=token, and the option dir")
	}
	return nil
}

// WorkloadProfile returns the profile of a CA for SVIDs of a given lifetime.
func (s *Spec) WorkloadProfile(trustDomain string, ttl time.Duration) (Profile, error) {
	p := Profile{
		CommonName: commonName("Causeway workload CA", trustDomain), TrustDomain: trustDomain,
		Constrain: s.constrain, Lifetime: cmp.Or(s.lifetime, defaultLifetime),
	}
	if p.Lifetime < 3*ttl { // A rotation would not be over before the next one.
		return p, fmt.Errorf("lifetime must be at least three times the SVID lifetime of %s", ttl)
	}
	return p, nil
}

// InspectionProfile returns the profile of a CA that signs the nodes' CAs for
// TLS inspection.
func (s *Spec) InspectionProfile(cluster string) (Profile, error) {
	p := Profile{
		CommonName: commonName("Causeway TLS inspection", cluster), PathLen: 1,
		Lifetime: cmp.Or(s.lifetime, defaultLifetime),
	}
	switch {
	case s.constrain:
		return p, errors.New("the option constrain applies only to the workload CA")
	case p.Lifetime < time.Hour: // A new intermediate waits ten minutes before it signs.
		return p, errors.New("lifetime must be at least 1h")
	}
	return p, nil
}

// commonName keeps to the 64 characters of RFC 5280.
func commonName(purpose, of string) string {
	name := purpose + " " + of
	return name[:min(len(name), 64)]
}
