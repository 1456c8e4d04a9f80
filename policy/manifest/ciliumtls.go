package manifest

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"

	"causeway/policy"
)

type ciliumSecret struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
}

type ciliumTLS struct {
	Secret      *ciliumSecret `json:"secret"`
	TrustedCA   string        `json:"trustedCA"`
	Certificate string        `json:"certificate"`
	PrivateKey  string        `json:"privateKey"`
}

type ciliumHeader struct {
	Name     string          `json:"name"`
	Value    string          `json:"value"`
	Secret   *ciliumSecret   `json:"secret"`
	Mismatch policy.Mismatch `json:"mismatch"`
}

const notShared = "a shared policy cannot use this cluster's Secrets or its inspection CA; create the policy in this cluster"

// inspect converts the L7 rule of one toPorts entry, which may be nil, if it
// involves TLS or header checks. It returns the rules that the entry stands for.
func (r *ciliumReader) inspect(at string, rule *policy.Rule, l7 *policy.L7, written ciliumPorts) []*policy.L7 {
	plain := *cmp.Or(l7, new(policy.L7))
	in := &policy.Inspection{
		Namespace: r.namespace, ServerNames: plain.ServerNames, HTTP: plain.HTTP, Encrypt: written.OriginatingTLS != nil,
		Terminate: r.tlsContext(at, policy.ForTerminating, written.TerminatingTLS),
		Originate: r.tlsContext(at, policy.ForOriginating, written.OriginatingTLS),
	}
	names := plain.ServerNames
	terminates := written.TerminatingTLS != nil
	if names == nil {
		names = fqdnsOf(rule.Peers)
	}
	in.Issue = r.issues && !terminates && rule.Direction == policy.Egress && in.HTTP != nil &&
		(names != nil || r.issuesAll)
	checks := slices.ContainsFunc(in.HTTP, func(h policy.HTTP) bool { return h.Checks != nil })
	switch {
	case plain.DNS != nil && (terminates || in.Encrypt):
		r.reject(at+".rules.dns", "it cannot be combined with terminatingTLS or originatingTLS")
	case plain.DNS != nil && (in.HTTP != nil || in.ServerNames != nil):
		r.reject(at, "want exactly one of rules.http, rules.dns and serverNames")
	case terminates || in.Issue:
		// Unlike in Cilium, plaintext never leaves the node.
		in.ServerNames = names
		in.Encrypt = in.Encrypt || rule.Direction == policy.Egress
	case in.HTTP != nil && in.ServerNames != nil:
		r.reject(at, "rules.http with serverNames requires terminatingTLS or, for egress, the annotation %s", policy.InspectAnnotation)
	case in.Encrypt && in.HTTP == nil:
		r.reject(at+".originatingTLS", "it requires terminatingTLS or rules.http, which supply the name to verify")
	case !in.Encrypt && !checks:
		return []*policy.L7{l7}
	case in.Encrypt:
		in.ServerNames = names
	}
	all := []*policy.L7{{Inspection: in}}
	if in.Issue {
		r.checkIssuable(at, in)
		// An agent that ignores the annotation reads this entry as one for plaintext.
		// It stays that too, so that such an agent allows nothing more than others.
		if plain.ServerNames == nil && written.OriginatingTLS == nil && !checks {
			all = append(all, l7)
		}
	}
	return all
}

// fqdnsOf returns the names of the peers, or nil unless all are FQDNs.
func fqdnsOf(peers []policy.Peer) (names []policy.Pattern) {
	for _, p := range peers {
		if p.Name == "" {
			return nil
		}
		names = append(names, p.Name)
	}
	return names
}

// checkIssuable also marks a rule that needs a CA for any name.
func (r *ciliumReader) checkIssuable(at string, in *policy.Inspection) {
	r.issued = true
	if r.shared {
		r.reject(at, notShared)
	}
	for _, name := range in.ServerNames {
		switch _, err := netip.ParseAddr(string(name)); {
		case name == "" || name.Domain() != "":
		case err == nil:
			r.reject(at, "certificates cannot be issued for %.80q: want a DNS name", name)
		case !r.issuesAll:
			r.reject(at, "certificates cannot be issued for %.80q: want a DNS name whose last two labels have no "+
				"wildcard, or %s", name, inspectAllHint)
		default:
			in.AnyName = true
		}
	}
	// Like an entry without names, "*" excludes the names that other rules pass
	// through with serverNames.
	isAll := func(p policy.Pattern) bool { return p == "*" || p == "**" }
	if r.issuesAll && (in.ServerNames == nil || slices.ContainsFunc(in.ServerNames, isAll)) {
		in.ServerNames = nil
		in.AnyName = true
	}
}

const inspectAllHint = "a " + policy.KindCiliumClusterwide + " with " + policy.InspectAnnotation + ": all"

// readInspectAnnotation reads the annotation before the specs.
func (r *ciliumReader) readInspectAnnotation(d *policy.Document) {
	const at = "annotation " + policy.InspectAnnotation
	switch d.Inspect {
	case "", "false":
	case "true":
		r.issues = true
	case "all":
		// A node's CA is then valid for every name, which is not for a tenant to decide.
		r.issues = d.Kind == policy.KindCiliumClusterwide
		if !r.issues {
			r.reject(at, `"all" is only allowed on a %s: use "true" and list the names`, policy.KindCiliumClusterwide)
		}
		r.issuesAll = r.issues
	default:
		r.reject(at, `%.80q is neither "true", "all" nor "false"`, d.Inspect)
	}
}

// checkInspections warns about settings under which nothing is inspected.
func (r *ciliumReader) checkInspections(p *policy.Policy) {
	if r.issues && !r.issued {
		hint := ", and serverNames or toFQDNs; to inspect every name, use " + inspectAllHint
		if r.issuesAll {
			hint = ""
		}
		r.warn("annotation "+policy.InspectAnnotation,
			"it has no effect: it applies to Cilium's egress rules that have rules.http%s", hint)
	}
	for _, spec := range p.Specs {
		for _, rule := range spec.Rules {
			if rule.L7 != nil && rule.L7.Inspection != nil && !spec.Isolates[rule.Direction] {
				r.warn(rule.Name, "with enableDefaultDeny off, its TLS settings and headerMatches apply only to pods that another policy isolates")
			}
		}
	}
}

func (r *ciliumReader) tlsContext(at string, purpose policy.Purpose, written *ciliumTLS) policy.SecretUse {
	if written == nil {
		return policy.SecretUse{}
	}
	use := r.secret(at+"."+string(purpose)+".secret", purpose, cmp.Or(written.Secret, new(ciliumSecret)))
	use.TrustedCA = written.TrustedCA
	use.Certificate = written.Certificate
	use.PrivateKey = written.PrivateKey
	for _, item := range []string{use.TrustedCA, use.Certificate, use.PrivateKey} {
		if len(item) > 253 || strings.Trim(strings.ToLower(item), "abcdefghijklmnopqrstuvwxyz0123456789-_.") != "" {
			r.reject(at+"."+string(purpose), `%.80q is not the name of an item: want up to 253 letters, digits, "-", "_" and "."`, item)
		}
	}
	return use
}

func (r *ciliumReader) secret(at string, purpose policy.Purpose, s *ciliumSecret) policy.SecretUse {
	use := policy.SecretUse{From: r.namespace, Purpose: purpose, Namespace: cmp.Or(s.Namespace, r.namespace), Name: s.Name}
	switch {
	case use.Name == "":
		r.reject(at+".name", "it is missing")
	case use.Namespace == "":
		r.reject(at+".namespace", "a cluster-wide policy must specify it")
	case !isObjectName(use.Name) || !isObjectName(use.Namespace):
		r.reject(at, `want a name and a namespace of lower-case letters, digits, "-" and "."`)
	case r.shared:
		r.reject(at, notShared)
	}
	return use
}

func isObjectName(name string) bool {
	return len(name) <= 253 && name[0] != '.' && strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789-.") == ""
}

// reservedHeaders route or frame a request, or are for one hop only.
var reservedHeaders = []string{"host", "content-length", "transfer-encoding", "connection", "proxy-connection", "keep-alive", "upgrade", "te", "trailer", "expect"}

func (r *ciliumReader) headerCheck(at string, h ciliumHeader) policy.HeaderCheck {
	c := policy.HeaderCheck{Name: strings.ToLower(h.Name), Value: h.Value, Mismatch: h.Mismatch}
	if h.Secret != nil {
		c.Secret = r.secret(at+".secret", policy.ForHeader, h.Secret)
	}
	if !httpguts.ValidHeaderFieldName(c.Name) {
		r.reject(at+".name", "%.80q is not a header name", h.Name)
	}
	if !httpguts.ValidHeaderFieldValue(c.Value) {
		r.reject(at+".value", "it has control characters")
	}
	switch c.Mismatch {
	case "", policy.MismatchLog:
	case policy.MismatchAdd, policy.MismatchDelete, policy.MismatchReplace:
		if slices.Contains(reservedHeaders, c.Name) {
			r.reject(at+".mismatch", "the header %s cannot be changed", c.Name)
		}
	default:
		r.reject(at+".mismatch", "%.80q must be LOG, ADD, DELETE or REPLACE", c.Mismatch)
	}
	return c
}
