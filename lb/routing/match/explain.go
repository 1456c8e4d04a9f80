package match

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/net/http/httpguts"

	"causeway/lb/routing"
)

// maxOutranked limits [Explanation.Outranked].
const maxOutranked = 8

// Explanation describes how one Gateway would serve a request.
type Explanation struct {
	Gateway *routing.Gateway
	// Listener is nil if none of the port's listeners has the host name.
	Listener *Listener
	// Path is the request's path after normalization.
	Path string
	// From is the request's client. Its address is invalid if it is not known.
	From Origin
	// Result has no Entry if no rule serves the request. Status is then the
	// gateway's response, or 0 if it closes the connection.
	Result
	Status int
	// Why gives the reason for the choice, or for the lack of one.
	Why string
	// Outranked lists other rules that match, in order of precedence.
	Outranked []*Entry
}

// sentHeaders are a request's headers, without those that Connection names.
type sentHeaders http.Header

func (h sentHeaders) Field(name string) (value []byte) {
	if name != "connection" && name != "upgrade" && httpguts.HeaderValuesContainsToken(h["Connection"], name) {
		return nil
	}
	for _, line := range http.Header(h).Values(name) {
		value = routing.JoinField(name, value, []byte(line))
	}
	return value
}

// forwardedHeaders are the headers that a gateway would match rules against.
type forwardedHeaders struct {
	sent Headers
	from Origin
}

func (h forwardedHeaders) Field(name string) []byte {
	switch {
	case name == ForwardedFor:
		return []byte(h.from.Chain)
	case name == ForwardedProto:
		return []byte(h.from.Scheme())
	case h.from.Screen.Withholds(name):
		return nil
	}
	return h.sent.Field(name)
}

// Explain describes how each Gateway with a listener on the URL's port would
// serve a request, those with a matching rule first. The scheme is http, https,
// tls or tcp. A Host header overrides the URL's host, which also selects the
// Gateway if it is one's address. The connection comes from an unknown address
// that is not among the trusted proxies.
func (x *Index) Explain(method string, u *url.URL, header http.Header) ([]Explanation, error) {
	return x.ExplainFrom(netip.Addr{}, method, u, header)
}

// ExplainFrom is [Index.Explain] for a connection from peer, if that is valid.
func (x *Index) ExplainFrom(
	peer netip.Addr, method string, u *url.URL, header http.Header,
) ([]Explanation, error) {
	from := Origin{Address: peer, Chain: "unknown", HTTPS: u.Scheme != "http"}
	if peer.IsValid() {
		from.Chain = peer.String()
	}

	number, err := portOf(u)
	if err != nil {
		return nil, err
	}

	method, authority := cmp.Or(method, http.MethodGet), cmp.Or(header.Get("Host"), u.Host)
	r, err := Parse([]byte(method), []byte(authority), []byte(u.RequestURI()), sentHeaders(header))
	if err != nil {
		return nil, fmt.Errorf("a gateway responds to this URL with 400: %w", err)
	}

	var all []Explanation
	for _, f := range x.candidates(u.Hostname(), number) {
		all = append(all, x.explain(f, u.Scheme, from, r))
	}

	unserved := func(e Explanation) int {
		if e.Entry == nil && !e.ToHTTPS {
			return 1
		}
		return 0
	}
	slices.SortFunc(all, func(a, b Explanation) int {
		return cmp.Or(cmp.Compare(unserved(a), unserved(b)), compareIDs(a.Gateway.ID, b.Gateway.ID))
	})
	return all, nil
}

func portOf(u *url.URL) (uint16, error) {
	usual, known := map[string]string{"http": "80", "https": "443", "tls": "443", "tcp": ""}[u.Scheme]
	number, err := strconv.ParseUint(cmp.Or(u.Port(), usual), 10, 16)
	if !known || u.Hostname() == "" || err != nil {
		return 0, fmt.Errorf("%q is not a URL that a gateway serves: use the form https://HOST[:PORT]/PATH, with http, https, tls or tcp", u.Redacted())
	}
	return uint16(number), nil
}

func (x *Index) candidates(host string, number uint16) []Frontend {
	x.mu.RLock()
	defer x.mu.RUnlock()

	if a, err := netip.ParseAddr(host); err == nil && x.frontends[netip.AddrPortFrom(a, number)] != nil {
		return slices.Clone(x.frontends[netip.AddrPortFrom(a, number)][:1])
	}

	var all []Frontend
	for g := range maps.Values(x.gateways) {
		for _, p := range g.Ports {
			if at := (Port{g.ID, p.Number}); (p.Number == number || p.NodePort == number) && x.ports[at] != nil {
				all = append(all, Frontend{Gateway: g, Port: at})
				break
			}
		}
	}
	return all
}

func (x *Index) explain(f Frontend, scheme string, from Origin, r Request) Explanation {
	e := Explanation{
		Gateway: f.Gateway, Listener: x.Listener(f.Port, r.Host), Path: string(r.Path),
		From: from,
	}
	l := e.Listener
	ranges := routing.Sources{Allow: f.Gateway.SourceRanges}
	switch {
	case from.Address.IsValid() && !f.Internal && !ranges.Admits(from.Address):
		e.Why = fmt.Sprintf("%s is outside the gateway's source ranges", from.Address)
		return e
	case l == nil:
		e.Why = fmt.Sprintf("no listener on port %d has a hostname that matches %s",
			f.Port.Number, r.Host)
		if scheme == "http" {
			e.Status = http.StatusNotFound
		}
		return e
	case scheme == "http" && (l.Protocol == routing.HTTPS || l.Protocol == routing.TLS), scheme != "http" && scheme != "tcp" && l.Protocol == routing.HTTP:
		e.Why = fmt.Sprintf("listener %s expects %s, not %s", l.Name, l.Protocol, scheme)
		return e
	case l.Protocol == routing.TLS || l.Protocol == routing.TCP:
		r.Path = []byte("/")
	}
	e.From.Trace(f.Gateway, l, r.Headers)
	r.Headers = forwardedHeaders{r.Headers, e.From}
	r.Plain = !e.From.HTTPS
	found, err := x.Find(l, &r)
	switch {
	case err != nil:
		e.Status = http.StatusBadRequest
		e.Why = "the path is ambiguous: a backend that decodes %2F or drops ;parameters could read it as another rule's"
	case found.Entry == nil && found.ToHTTPS:
		e.Result = found
		e.Status = routing.ToHTTPS.Status
		e.Why = fmt.Sprintf("no rule matches, but an Ingress has TLS for %s", r.Host)
	case found.Entry == nil:
		e.Why = fmt.Sprintf("no route attached to listener %s matches host %s and this request",
			l.Name, r.Host)
		if l.Protocol == routing.HTTP || l.Protocol == routing.HTTPS {
			e.Status = http.StatusNotFound
		}
	default:
		e.Result, e.Why = found, found.Entry.String()
		for len(e.Outranked) < maxOutranked {
			r.skip = append(r.skip, found.Entry.Rule)
			found, _ = x.Find(l, &r)
			if found.Entry == nil {
				break
			}
			e.Outranked = append(e.Outranked, found.Entry)
		}
	}
	return e
}

// String describes the entry's conditions.
func (e *Entry) String() string {
	m := e.Match
	var parts []string
	add := func(format string, args ...any) { parts = append(parts, fmt.Sprintf(format, args...)) }
	if len(e.Rule.Domains) > 0 {
		add("domain %s", strings.Join(e.Rule.Domains, " or "))
	} else if e.Rule.Host != "" && !e.Rule.Route.Ordered {
		add("host %s", e.Rule.Host)
	}

	switch {
	case e.Rule.Default:
		add("default backend")
	case m.GRPC != nil:
		add("gRPC method %s/%s", cmp.Or(m.GRPC.Service, "*"), cmp.Or(m.GRPC.Method, "*"))
	case m.Path == "":
		add("any request")
	case e.kind == byPath:
		add("exact path %s", m.Path)
	case e.kind == byPattern:
		add("path expression %s", m.Path)
	case e.kind == byString:
		add("path starting with %s", m.Path)
	default:
		add("path prefix %s", m.Path)
	}
	if m.Method != "" {
		add("method %s", m.Method)
	}

	for _, h := range m.Headers {
		add("header %s", describeField(h))
	}

	for _, q := range m.Query {
		add("query parameter %s", describeField(q))
	}
	return strings.Join(parts, ", ")
}

func describeField(f routing.FieldMatch) string {
	switch {
	case f.Absent:
		return f.Name + " absent"
	case f.Invert:
		return fmt.Sprintf("%s!=%q", f.Name, f.Value)
	}
	return fmt.Sprintf("%s=%q", f.Name, f.Value)
}
