package policy

import (
	"bytes"
	"cmp"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// L7 restricts a connection's content. Exactly one field is set, and one of
// a list's entries must match.
type L7 struct {
	HTTP        []HTTP    `json:"http,omitempty"`
	DNS         []Pattern `json:"dns,omitempty"`
	ServerNames []Pattern `json:"serverNames,omitempty"`

	Inspection *Inspection `json:"inspection,omitempty"`
}

// Said is the L7 content to check: an HTTP request, a DNS query or a TLS server
// name. No field is set for other protocols.
type Said struct {
	Request    Request
	Query      string
	ServerName string
	// TLS is set for a connection that begins like TLS, even if it has no SNI.
	TLS bool

	// Stage is the state of the connection's TLS.
	Stage Stage
	// Rewrites is set if the caller applies [Permit.Rewrite]. Otherwise a request
	// that would need it is denied.
	Rewrites bool
	// Keys provides the Secrets of an [Inspection]. If it is nil, header checks with a
	// Secret fail, and clients count as verified.
	Keys Keys
}

// Keys gives rules access to Secrets.
type Keys interface {
	// HeaderValue returns the expected value of a check that has a Secret. If there
	// is none, the check fails.
	HeaderValue(*HeaderCheck) (value string, ok bool)
	// ClientVerified reports whether the client's certificate is from the trustedCA.
	ClientVerified(SecretUse) bool
}

// Request is an HTTP request.
type Request interface {
	Method() []byte
	Host() []byte
	// Path returns the path, including the query.
	Path() []byte
	// Field returns a header's value, or nil. name must be in lower case.
	Field(name string) []byte
}

// Allows reports whether an entry matches the content.
func (l *L7) Allows(content *Said) bool {
	if l.Inspection != nil {
		return l.Inspection.allows(content, nil)
	}
	if content.Request != nil {
		return slices.ContainsFunc(l.HTTP, func(h HTTP) bool { return h.matches(content.Request) })
	}
	patterns := l.DNS
	name := content.Query
	if name == "" {
		patterns = l.ServerNames
		name = content.ServerName
	}
	return name != "" && slices.ContainsFunc(patterns, func(p Pattern) bool { return p.Matches(name) })
}

func (l *L7) String() string {
	switch {
	case l.Inspection != nil:
		return l.Inspection.String()
	case len(l.DNS) > 0:
		return "DNS queries for " + anyOf(l.DNS)
	case len(l.ServerNames) > 0:
		return "TLS to " + anyOf(l.ServerNames)
	}
	return "HTTP requests like " + anyOf(l.HTTP)
}

// anyOf lists alternatives.
func anyOf[T any](rules []T) string {
	texts := make([]string, len(rules))
	for i, rule := range rules {
		texts[i] = fmt.Sprint(rule)
	}
	return strings.Join(texts, " or ")
}

// HTTP matches requests. Unset fields match anything.
type HTTP struct {
	Method  *Expression `json:"method,omitempty"`
	Host    *Expression `json:"host,omitempty"`
	Path    *Expression `json:"path,omitempty"`
	Headers []Header    `json:"headers,omitempty"`
	// Checks is only used in an [Inspection].
	Checks []HeaderCheck `json:"checks,omitempty"`
}

// Header is a required request header. An empty Value matches any value.
type Header struct {
	Name  string `json:"name"`
	Value string `json:"value,omitempty"`
}

func (h HTTP) matches(r Request) bool {
	for _, want := range h.Headers {
		if got := r.Field(want.Name); got == nil || (want.Value != "" && want.Value != string(got)) {
			return false
		}
	}
	return h.Method.matches(r.Method()) && h.Host.matches(r.Host()) && h.Path.matchesTarget(r.Path())
}

// matchesTarget reports whether a path and query match however a server reads them.
// Many merge repeated slashes, which turns "/files//x" into a path that
// "/files/.*/x" does not allow. An expression with "//" asks for them, though.
func (e *Expression) matchesTarget(target []byte) bool {
	if e == nil {
		return true
	}
	if !e.matches(target) || hasDotDot(target) {
		return false
	}
	path, _, _ := bytes.Cut(target, []byte("?"))
	if !bytes.Contains(path, []byte("//")) || strings.Contains(e.text, "//") {
		return true
	}
	merged := slices.CompactFunc(bytes.Clone(path), func(a, b byte) bool { return a == '/' && b == '/' })
	return e.matches(append(merged, target[len(path):]...))
}

// hasDotDot reports whether any server could find a ".." segment in a path. Servers
// resolve it differently, and clients remove it before sending (RFC 3986, 5.2.4).
func hasDotDot(target []byte) bool {
	path, _, _ := bytes.Cut(target, []byte("?"))
	if bytes.IndexByte(path, '%') < 0 && !bytes.Contains(path, []byte("..")) {
		return false
	}
	plain, err := url.PathUnescape(string(path))
	segments := strings.FieldsFunc(plain, func(c rune) bool { return strings.ContainsRune(`/\;#`, c) })
	return err != nil || slices.Contains(segments, "..")
}

// String omits header values, which may be secrets.
func (h HTTP) String() string {
	var parts []string
	for _, e := range []*Expression{h.Method, h.Host, h.Path} {
		if e != nil {
			parts = append(parts, e.text)
		}
	}
	for _, f := range h.Headers {
		parts = append(parts, "with "+f.Name)
	}
	for _, c := range h.Checks {
		if c.Mismatch == "" {
			parts = append(parts, "with "+c.Name+" from "+c.Secret.String())
		} else {
			parts = append(parts, string(c.Mismatch)+" "+c.Name)
		}
	}
	return cmp.Or(strings.Join(parts, " "), "any")
}

// Expression is an RE2 regular expression that must match the whole value.
type Expression struct {
	text  string
	whole *regexp.Regexp
	// Most are a literal, optionally followed by ".*", and need no regexp engine.
	prefix      []byte
	exact, open bool
}

// MarshalText implements encoding.TextMarshaler.
func (e *Expression) MarshalText() ([]byte, error) { return []byte(e.text), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (e *Expression) UnmarshalText(text []byte) (err error) {
	e.text = string(text)
	if _, err = regexp.Compile(e.text); err != nil { // unwrapped, or "a)|(b" would be accepted
		return err
	}
	if head, open := strings.CutSuffix(e.text, ".*"); regexp.QuoteMeta(head) == head {
		e.prefix = []byte(head)
		e.exact = !open
		e.open = open
	}
	e.whole, err = regexp.Compile(`^(?s:` + e.text + `)$`)
	return err
}

func (e *Expression) matches(value []byte) bool {
	switch {
	case e == nil:
		return true
	case e.exact:
		return bytes.Equal(value, e.prefix)
	case e.open:
		return bytes.HasPrefix(value, e.prefix)
	}
	return e.whole.Match(value)
}
