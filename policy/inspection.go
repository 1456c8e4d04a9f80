package policy

import (
	"bytes"
	"iter"
	"slices"
	"strings"
)

// Inspection is an L7 rule that terminates or originates TLS, or that has header
// checks.
type Inspection struct {
	// ServerNames selects connections by SNI. If it is empty, the rule selects
	// those that no other rule names. For plaintext it restricts the Host.
	ServerNames []Pattern `json:"serverNames,omitempty"`
	// Terminate holds the certificate that clients see. With Issue, the node's CA
	// issues it instead. Without either, the rule is for plaintext HTTP.
	Terminate SecretUse `json:"terminate,omitzero"`
	Issue     bool      `json:"issue,omitempty"`
	// AnyName, with Issue, means that the node's CA must not be limited to DNS names.
	AnyName bool `json:"anyName,omitempty"`
	// Encrypt uses TLS to the server, with the CA and client certificate of
	// Originate. The default is the system's roots and no client certificate.
	Encrypt   bool      `json:"encrypt,omitempty"`
	Originate SecretUse `json:"originate,omitzero"`
	// HTTP lists the allowed requests. If it is empty, any protocol is allowed.
	HTTP []HTTP `json:"http,omitempty"`
	// Namespace is the policy's, for limits per tenant. The proxy does not get it.
	Namespace string `json:"-"`
}

// Purpose is what a rule takes from a Secret.
type Purpose string

const (
	ForTerminating Purpose = "terminatingTLS"
	ForOriginating Purpose = "originatingTLS"
	ForHeader      Purpose = "headerMatches"
)

// SecretUse is a rule's reference to a Secret. Keys are looked up by all of its
// fields, so a Secret that one namespace may use is not available to another.
type SecretUse struct {
	// From is the policy's namespace, or empty if it is cluster-wide.
	From      string  `json:"from,omitempty"`
	Purpose   Purpose `json:"purpose"`
	Namespace string  `json:"namespace"`
	Name      string  `json:"name"`
	// These name the Secret's items. Empty selects the default.
	TrustedCA   string `json:"trustedCA,omitempty"`
	Certificate string `json:"certificate,omitempty"`
	PrivateKey  string `json:"privateKey,omitempty"`
}

// IsZero reports whether u refers to no Secret.
func (u SecretUse) IsZero() bool { return u.Name == "" }

func (u SecretUse) String() string { return "Secret " + u.Namespace + "/" + u.Name }

// Terminates reports whether the rule is for TLS connections.
func (in *Inspection) Terminates() bool { return in.Issue || !in.Terminate.IsZero() }

// Secrets iterates over the rule's references.
func (in *Inspection) Secrets() iter.Seq[SecretUse] {
	return func(yield func(SecretUse) bool) {
		for _, u := range [...]SecretUse{in.Terminate, in.Originate} {
			if !u.IsZero() && !yield(u) {
				return
			}
		}
		for _, h := range in.HTTP {
			for _, c := range h.Checks {
				if !c.Secret.IsZero() && !yield(c.Secret) {
					return
				}
			}
		}
	}
}

// Inspections iterates over the spec's rules of that kind.
func (s *Spec) Inspections() iter.Seq[*Inspection] {
	return func(yield func(*Inspection) bool) {
		for i := range s.Rules {
			if l7 := s.Rules[i].L7; l7 != nil && l7.Inspection != nil && !yield(l7.Inspection) {
				return
			}
		}
	}
}

// NeedsKeys reports whether the spec uses a Secret or the node's CA.
func (s *Spec) NeedsKeys() bool {
	for in := range s.Inspections() {
		for range in.Secrets() {
			return true
		}
		if in.Issue {
			return true
		}
	}
	return false
}

// NeedsKeys reports whether any of the policy's specs needs keys.
func (p *Policy) NeedsKeys() bool {
	return slices.ContainsFunc(p.Specs, func(s Spec) bool { return s.NeedsKeys() })
}

// Stage is the state of a connection's TLS in the proxy.
type Stage uint8

const (
	// Untouched: there is no TLS, or it would be forwarded as it is.
	Untouched Stage = iota
	// Hello checks whether the handshake may begin, with or without termination.
	Hello
	// Terminated: the content is from inside TLS.
	Terminated
)

func anyMatches(patterns []Pattern, name string) bool {
	return name != "" && slices.ContainsFunc(patterns, func(p Pattern) bool { return string(p) == name || p.Matches(name) })
}

func (in *Inspection) selects(name string) bool {
	return in != nil && in.Terminates() && (len(in.ServerNames) == 0 || anyMatches(in.ServerNames, name))
}

// Inspecting returns the rule that decides about the handshake of a connection
// with this SNI, or nil if it is not terminated. Naming it for inspection takes
// precedence over serverNames alone, so that "*" can pass all other names.
func Inspecting(rules []*L7, name string) (chosen *Inspection) {
	var named, passed bool
	for _, l := range rules {
		passed = passed || anyMatches(l.ServerNames, name)
		if in := l.Inspection; in.selects(name) {
			named = named || len(in.ServerNames) > 0
			if chosen == nil || in.rank() > chosen.rank() {
				chosen = in
			}
		}
	}
	if passed && !named {
		return nil
	}
	return chosen
}

// rank prefers a rule that allows any protocol, and then one with names.
func (in *Inspection) rank() (n int) {
	if len(in.HTTP) == 0 {
		n = 2
	}
	return n + min(len(in.ServerNames), 1)
}

// allowing returns the index of a rule that allows the content, or -1.
func allowing(rules []*L7, content *Said) int {
	switch {
	case content.Stage == Untouched && (content.ServerName == "" || content.Request != nil):
		return slices.IndexFunc(rules, func(l *L7) bool { return l.Allows(content) })
	case Inspecting(rules, content.ServerName) == nil:
		return slices.IndexFunc(rules, func(l *L7) bool { return anyMatches(l.ServerNames, content.ServerName) })
	case content.Stage == Untouched:
		return -1
	}
	return slices.IndexFunc(rules, func(l *L7) bool { return l.Inspection.allows(content, nil) })
}

// allows reports whether the rule matches, and adds its effects to r if that is
// not nil. in may be nil.
func (in *Inspection) allows(content *Said, r *Rewrite) (allowed bool) {
	switch {
	case in == nil || in.Terminates() != (content.Stage != Untouched):
		return false
	case content.Stage == Untouched:
		if (in.Encrypt && !content.Rewrites) || (content.Request != nil && !in.hasHost(content.Request.Host())) {
			return false
		}
	case !in.selects(content.ServerName):
		return false
	case content.Stage == Hello:
		return true
	case in.Terminate.TrustedCA != "" && content.Keys != nil && !content.Keys.ClientVerified(in.Terminate):
		return false
	case len(in.HTTP) == 0:
		return true
	case content.Request != nil && !isHost(content.Request.Host(), content.ServerName):
		return false
	}
	if content.Request == nil {
		return false
	}
	for i := range in.HTTP {
		h := &in.HTTP[i]
		if !h.matches(content.Request) || !h.passesChecks(content) {
			continue
		}
		allowed = true
		if r == nil {
			break
		}
		r.add(h.Checks, content)
	}
	return allowed
}

// hasHost keeps a plaintext client from directing the rule's secrets and client
// certificate to another site at the same address.
func (in *Inspection) hasHost(host []byte) bool {
	if len(in.ServerNames) == 0 {
		return true
	}
	name, _, _ := bytes.Cut(host, []byte(":"))
	return anyMatches(in.ServerNames, string(name)) && isHost(host, canonical(string(name)))
}

// isHost reports whether a Host header names the server of the handshake. A
// server behind the same address might otherwise serve another site.
func isHost(host []byte, serverName string) bool {
	if serverName == "" {
		return true
	}
	host, port, _ := bytes.Cut(host, []byte(":"))
	host = bytes.TrimSuffix(host, []byte("."))
	return len(host) == len(serverName) && strings.EqualFold(string(host), serverName) && len(bytes.Trim(port, "0123456789")) == 0
}

func (in *Inspection) String() string {
	requests := "HTTP requests like " + anyOf(in.HTTP)
	switch {
	case !in.Terminates() && len(in.ServerNames) > 0:
		return requests + " whose Host is " + anyOf(in.ServerNames)
	case !in.Terminates() && in.Encrypt:
		return requests + ", which are forwarded over TLS"
	case !in.Terminates():
		return requests
	}
	tls := "inspected TLS"
	if len(in.ServerNames) > 0 {
		tls += " to " + anyOf(in.ServerNames)
	}
	if len(in.HTTP) == 0 {
		return tls
	}
	return requests + " inside " + tls + " whose Host is the SNI"
}

// Domain returns the longest DNS name that contains all names of the pattern, as
// a name constraint does. It is empty if that would be a top-level domain, or if
// the pattern is an IP address.
func (p Pattern) Domain() string {
	domain := string(p)
	if i := strings.LastIndexByte(domain, '*'); i >= 0 {
		_, domain, _ = strings.Cut(domain[i:], ".")
	}
	dot := strings.LastIndexByte(domain, '.')
	if dot < 0 || strings.Trim(domain[dot+1:], "0123456789") == "" {
		return ""
	}
	return domain
}
