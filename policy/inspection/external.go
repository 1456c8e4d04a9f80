package inspection

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"time"

	"causeway/identity/pki"
)

// handover is how long a new intermediate waits before it signs. That covers the
// clients' clock skew, and the time that a new root takes to reach their volumes.
const handover = clockSkew

// ParseExternal reads a CA under someone else's root, from PEM. name describes it
// in messages. The error is a [Rejection].
func ParseExternal(name, chain, key, roots string) (*Root, error) {
	pair, err := tls.X509KeyPair([]byte(chain), []byte(key))
	if err != nil || !pair.Leaf.IsCA || pair.Leaf.KeyUsage&x509.KeyUsageCertSign == 0 {
		return nil, reject(`%s needs a CA certificate with the key usage "cert sign", and a matching key`, name)
	}
	r := &Root{pair: pair, name: name}
	// The time is checked for each node's CA, with a better message.
	opts := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
	opts.Intermediates.AppendCertsFromPEM([]byte(chain))
	for block := range pki.Blocks([]byte(roots)) {
		root, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, reject("%s has an invalid root: %v", name, err)
		}
		opts.Roots.AddCert(root)
		r.roots = append(r.roots, root)
	}
	for _, der := range pair.Certificate {
		if cert, err := x509.ParseCertificate(der); err == nil && cert.NotBefore.After(opts.CurrentTime) {
			opts.CurrentTime = cert.NotBefore
		}
	}
	if now := time.Now(); now.After(opts.CurrentTime) && now.Before(pair.Leaf.NotAfter) {
		opts.CurrentTime = now // A root may have been reissued since.
	}
	paths, err := pair.Leaf.Verify(opts)
	if err != nil {
		return nil, reject("%s does not verify against its roots for TLS servers: %v", name, err)
	}
	r.path = paths[0]
	for i, cert := range r.path {
		if cert.BasicConstraintsValid && cert.MaxPathLen >= 0 && cert.MaxPathLen <= i {
			return nil, reject("%s cannot sign the nodes' CAs: %q has path length %d, and needs %d",
				name, cert.Subject, cert.MaxPathLen, i+1)
		}
	}
	return r, nil
}

// Succeed returns the CA to use when r has replaced previous, which may be nil, at
// a given time. Its bundle has the roots of both.
func (r *Root) Succeed(previous *Root, since, now time.Time) *Root {
	if previous == nil {
		return r
	}
	use := *r
	if now.Before(since.Add(handover)) && previous.expires().Sub(now) > time.Minute {
		use = *previous
	}
	use.roots = slices.Clone(r.roots)
	for _, root := range previous.roots {
		if !slices.ContainsFunc(use.roots, root.Equal) {
			use.roots = append(use.roots, root)
		}
	}
	return &use
}

// WithWarning returns r with the reason why it is not being renewed, if any.
func (r *Root) WithWarning(warning string) *Root {
	warned := *r
	warned.warning = warning
	return &warned
}

// expires returns the earliest expiry up to the root.
func (r *Root) expires() time.Time {
	return slices.MinFunc(r.path, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }).NotAfter
}

// intermediates returns what a server sends after the node's CA, in DER form.
func (r *Root) intermediates() (chain [][]byte) {
	for _, cert := range r.path[:len(r.path)-1] {
		chain = append(chain, cert.Raw)
	}
	return chain
}

// restrict removes the domains in which the name constraints above a node's CA
// allow no name, and describes the first. Clients would reject their certificates.
func (r *Root) restrict(domains []string) (allowed []string, problem string) {
	for _, domain := range domains {
		i := slices.IndexFunc(r.path, func(ca *x509.Certificate) bool { return forbids(ca, domain) })
		if i < 0 {
			allowed = append(allowed, domain)
		} else if problem == "" {
			problem = fmt.Sprintf("the name constraints of %q do not permit %s", r.path[i].Subject, domain)
		}
	}
	return allowed, problem
}

func forbids(ca *x509.Certificate, domain string) bool {
	within := func(name, constraint string) bool {
		return strings.HasSuffix("."+strings.ToLower(name), "."+strings.ToLower(constraint))
	}
	// A constraint with a leading dot covers only subdomains.
	overlaps := func(c string) bool {
		c = strings.TrimPrefix(c, ".")
		return c == "" || within(domain, c) || within(c, domain)
	}
	covers := func(c string) bool {
		return c == "" || within(domain, c) || (c[0] == '.' && strings.HasSuffix(domain, strings.ToLower(c)))
	}
	return (len(ca.PermittedDNSDomains) > 0 && !slices.ContainsFunc(ca.PermittedDNSDomains, overlaps)) ||
		slices.ContainsFunc(ca.ExcludedDNSDomains, covers)
}

// supply sets the node's CA in a response.
func (r *Root) supply(response *Response, node string, domains []string, request Request, now time.Time) (err error) {
	domains, problem := r.restrict(domains)
	if len(domains) == 0 && problem != "" { // A CA without domains would be unconstrained.
		response.CAProblem = problem
		return nil
	}
	if response.CAProblem == "" {
		response.CAProblem = problem
	}
	if response.Certificate, err = r.certify(node, domains, request, now); err == nil {
		response.Chain = r.intermediates()
		response.CAWarning = r.warning
	}
	return err
}
