package flow

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"regexp/syntax"
	"slices"
	"strconv"
	"strings"

	"causeway/lb"
	"causeway/lb/outcome"
)

type condition = func(*Record) bool

// conditions is a compiled Filter, with one condition for each field that is set.
type conditions []condition

func (all conditions) hold(r *Record) bool {
	for _, holds := range all {
		if !holds(r) {
			return false
		}
	}
	return true
}

// compiler keeps the first error, and the totals that are limited for a query.
type compiler struct {
	err             error
	values, program int
	current         conditions
}

func (c *compiler) filter(f Filter) conditions {
	c.current = nil
	c.end("source", f.Source, func(r *Record) *End { return &r.Source })
	c.end("destination", f.Destination, func(r *Record) *End { return &r.Destination })
	field(c, "service", f.Services, byService)
	field(c, "kind", f.Kinds, oneOf(func(r *Record) Kind { return r.Kind }, KindConnection, KindDrop, KindPolicy, KindDNS, KindRequest))
	field(c, "verdict", f.Verdicts, oneOf(func(r *Record) Verdict { return r.Verdict }, Forwarded, Dropped, Audited, Redirected))
	field(c, "direction", f.Directions, oneOf(func(r *Record) Direction { return r.Direction }, Egress, Ingress))
	field(c, "protocol", f.Protocols, byProtocol)
	field(c, "node", f.Nodes, c.byNode)
	field(c, "reason", f.Reasons, byReason)
	field(c, "policy", f.Policies, byPolicy)
	field(c, "HTTP status", f.Statuses, byStatus)
	field(c, "HTTP method", f.Methods, byMethod)
	field(c, "HTTP path", f.Paths, c.byPath)
	field(c, "DNS query", f.Queries, c.byQuery)
	field(c, "trace ID", f.TraceIDs, byTraceID)
	field(c, "failure", f.Failures, byFailure)
	field(c, "route", f.Routes, byRoute)
	return c.current
}

func (c *compiler) end(name string, f EndFilter, end endOf) {
	field(c, name+" cluster", f.Clusters, end.byCluster)
	field(c, name+" pod", f.Pods, end.byPod)
	field(c, name+" workload", f.Workloads, end.byWorkload)
	field(c, name+" label selector", f.Labels, end.byLabels)
	field(c, name+" identity", f.Identities, end.byIdentity)
	field(c, name+" IP", f.IPs, end.byIP)
	field(c, name+" port", f.Ports, end.byPort)
	field(c, name+" DNS name", f.Names, func(pattern string) (condition, error) {
		re, err := c.wildcard(strings.TrimSuffix(pattern, "."))
		return func(r *Record) bool { return slices.ContainsFunc(end(r).who().Names, re.MatchString) }, err
	})
}

// field adds the condition that one of the values matches.
func field[T any](c *compiler, name string, values []T, compile func(T) (condition, error)) {
	if len(values) == 0 || c.err != nil {
		return
	}
	c.values += len(values)
	if c.values > maxValues {
		c.err = fmt.Errorf("more than %d filter values", maxValues)
		return
	}
	alternatives := make([]condition, len(values))
	for i, value := range values {
		text := fmt.Sprint(value)
		if text == "" || len(text) > maxValueLength {
			c.err = fmt.Errorf("%s: want 1 to %d characters", name, maxValueLength)
			return
		}
		var err error
		if alternatives[i], err = compile(value); err != nil {
			c.err = fmt.Errorf("%s %q: %w", name, text, err)
			return
		}
	}
	c.current = append(c.current, func(r *Record) bool {
		return slices.ContainsFunc(alternatives, func(holds condition) bool { return holds(r) })
	})
}

func oneOf[T ~string](of func(*Record) T, known ...T) func(T) (condition, error) {
	return func(value T) (condition, error) {
		if !slices.Contains(known, value) {
			return nil, fmt.Errorf("want one of %v", known)
		}
		return func(r *Record) bool { return of(r) == value }, nil
	}
}

// regexp compiles an expression within the query's budget. Its length says
// little about its cost, because of repetitions such as a{1000}.
func (c *compiler) regexp(expr string) (*regexp.Regexp, error) {
	parsed, err := syntax.Parse(expr, syntax.Perl)
	if err != nil {
		return nil, err
	}
	c.program += programSize(parsed)
	if c.program > maxProgram {
		return nil, errors.New("the query's regular expressions are too complex")
	}
	return regexp.Compile(expr)
}

func programSize(re *syntax.Regexp) int {
	size := 1
	if re.Op == syntax.OpLiteral {
		size = len(re.Rune)
	}
	for _, sub := range re.Sub {
		size += programSize(sub)
	}
	return size * max(1, re.Min, re.Max)
}

var wildcardSyntax = regexp.MustCompile(`^[-_.*0-9a-zA-Z]+$`)

// wildcard compiles a name in which "*" matches anything, including dots.
func (c *compiler) wildcard(pattern string) (*regexp.Regexp, error) {
	if !wildcardSyntax.MatchString(pattern) {
		return nil, errors.New(`want a name of letters, digits, "-", "_" and ".", with "*" as a wildcard`)
	}
	return c.regexp("(?i)^" + strings.ReplaceAll(regexp.QuoteMeta(pattern), `\*`, ".*") + "$")
}

func (c *compiler) byNode(pattern string) (condition, error) {
	cluster, node, qualified := strings.Cut(pattern, "/")
	if !qualified {
		cluster, node = "", cluster
	}
	clusters, err := c.wildcard(cmp.Or(cluster, "*"))
	if err != nil {
		return nil, err
	}
	nodes, err := c.wildcard(cmp.Or(node, "*"))
	return func(r *Record) bool {
		cluster, node, _ := strings.Cut(r.Node, "/")
		return clusters.MatchString(cluster) && nodes.MatchString(node)
	}, err
}

func (c *compiler) byPath(expr string) (condition, error) {
	re, err := c.regexp(expr)
	return func(r *Record) bool { return r.Request != nil && re.MatchString(r.Request.Path) }, err
}

// byQuery matches with and without the final dot, which Hubble's names have.
func (c *compiler) byQuery(expr string) (condition, error) {
	re, err := c.regexp(expr)
	return func(r *Record) bool {
		if r.DNS == nil {
			return false
		}
		name := strings.TrimSuffix(r.DNS.Query, ".")
		return re.MatchString(name) || re.MatchString(name+".")
	}, err
}

// namespaced parses a pod or Service pattern. As in Hubble, a pattern without
// a slash is in the default namespace.
func namespaced(pattern string) (func(namespace, name string) bool, error) {
	want, prefix, qualified := strings.Cut(pattern, "/")
	if !qualified {
		want = "default"
		prefix = pattern
	}
	if pattern == "/" || strings.Contains(prefix, "/") {
		return nil, errors.New("want NAMESPACE/, NAMESPACE/PREFIX or /PREFIX")
	}
	return func(namespace, name string) bool {
		return (want == "" || want == namespace) && strings.HasPrefix(name, prefix)
	}, nil
}

// byService also takes a Service's DNS name. It matches a multi-cluster service by
// both its shown and its derived name.
func byService(pattern string) (condition, error) {
	// The hubble CLI puts a namespace before any value that has none.
	if name := lb.ParseName(pattern[strings.IndexByte(pattern, '/')+1:]); strings.Count(pattern, "/") < 2 && name.Namespace != "" {
		pattern = name.String()
	}
	matches, err := namespaced(pattern)
	return func(r *Record) bool {
		if name, ok := r.Unresolved(); ok && matches(name.Namespace, name.Name) {
			return true
		}
		s := r.Service
		if s == nil {
			return false
		}
		// A prefix such as "de" must not select every derived name.
		if s.Import != "" && !strings.Contains(pattern, "derived-") {
			return matches(s.Namespace, s.ShownName().Name)
		}
		return matches(s.Namespace, s.Name.Name)
	}, err
}

func byProtocol(name string) (condition, error) {
	switch strings.ToLower(name) {
	case "tcp", "udp", "sctp", "icmpv4", "icmpv6":
		return func(r *Record) bool { return strings.EqualFold(r.Protocol, name) }, nil
	case "icmp":
		return func(r *Record) bool { return strings.HasPrefix(r.Protocol, "ICMP") }, nil
	case "http":
		return func(r *Record) bool { return r.Request != nil }, nil
	case "grpc":
		return func(r *Record) bool { return r.Request != nil && r.Request.Protocol == "grpc" }, nil
	case "dns":
		return func(r *Record) bool { return r.DNS != nil }, nil
	}
	return nil, errors.New("want tcp, udp, sctp, icmp, icmpv4, icmpv6, http, grpc or dns")
}

func byReason(reason string) (condition, error) {
	return func(r *Record) bool { return strings.EqualFold(r.Reason, reason) }, nil
}

func byPolicy(pattern string) (condition, error) {
	namespace, name, qualified := strings.Cut(pattern, "/")
	if !qualified {
		name = pattern
	}
	if name == "" || strings.Contains(name, "/") {
		return nil, errors.New("want NAME or NAMESPACE/NAME")
	}
	return func(r *Record) bool {
		return slices.ContainsFunc(r.Policies, func(p Policy) bool {
			return p.Name == name && (!qualified || p.Namespace == namespace)
		})
	}, nil
}

var statusSyntax = regexp.MustCompile(`^[1-5](\d\d|\d?\+)$`)

func byStatus(pattern string) (condition, error) {
	if !statusSyntax.MatchString(pattern) {
		return nil, errors.New("want a status such as 404, or a prefix such as 5+ or 40+")
	}
	digits := strings.TrimSuffix(pattern, "+")
	low, _ := strconv.Atoi((digits + "00")[:3])
	high, _ := strconv.Atoi((digits + "99")[:3])
	return func(r *Record) bool { return r.Request != nil && r.Request.Status >= low && r.Request.Status <= high }, nil
}

func byMethod(method string) (condition, error) {
	return func(r *Record) bool { return r.Request != nil && strings.EqualFold(r.Request.Method, method) }, nil
}

func byTraceID(id string) (condition, error) {
	return func(r *Record) bool { return r.Request != nil && strings.EqualFold(r.Request.TraceID, id) }, nil
}

func byFailure(kind outcome.Failure) (condition, error) {
	if kind != outcome.AnyFailure && !slices.Contains(failureKinds[:], kind) {
		return nil, fmt.Errorf("want %s or one of %v", outcome.AnyFailure, failureKinds)
	}
	return func(r *Record) bool { return r.Failure().Matches(kind) }, nil
}

func byRoute(id string) (condition, error) {
	if parts := strings.Split(id, "/"); len(parts) < 2 || len(parts) > 3 || slices.Contains(parts, "") {
		return nil, errors.New("want KIND/NAMESPACE/NAME, such as HTTPRoute/shop/cart or Gateway/infra/edge")
	}
	return func(r *Record) bool {
		return r.Request != nil && (strings.EqualFold(r.Request.Route, id) || strings.EqualFold(r.Request.Parent, id))
	}, nil
}

// endOf selects the source or the destination.
type endOf func(*Record) *End

func (end endOf) byCluster(name string) (condition, error) {
	return func(r *Record) bool { return end(r).who().Cluster == name }, nil
}

func (end endOf) byPod(pattern string) (condition, error) {
	matches, err := namespaced(pattern)
	return func(r *Record) bool {
		who := end(r).who()
		return matches(who.Namespace, who.Pod)
	}, err
}

func (end endOf) byWorkload(pattern string) (condition, error) {
	kind, name, qualified := strings.Cut(pattern, "/")
	if !qualified {
		kind = ""
		name = pattern
	}
	if pattern == "/" || strings.Contains(name, "/") {
		return nil, errors.New("want NAME, KIND/NAME or KIND/")
	}
	return func(r *Record) bool {
		who := end(r).who()
		named := who.Workload == name || (r.Service.isImportAt(who) && r.Service.ShownName().Name == name)
		return (name == "" || named) && (kind == "" || strings.EqualFold(who.WorkloadKind, kind))
	}, nil
}

func (end endOf) byLabels(text string) (condition, error) {
	s, err := parseSelector(text)
	return func(r *Record) bool { return s.matches(end(r)) }, err
}

func (end endOf) byIdentity(n uint32) (condition, error) {
	return func(r *Record) bool { return uint32(end(r).Identity) == n }, nil
}

func (end endOf) byPort(port uint16) (condition, error) {
	return func(r *Record) bool { return end(r).Port == port }, nil
}

// byIP also matches the real IP behind an alias, so that one filter finds a
// connection in both clusters.
func (end endOf) byIP(text string) (condition, error) {
	prefix, err := netip.ParsePrefix(text)
	if ip, ipErr := netip.ParseAddr(text); ipErr == nil {
		prefix, err = ip.Unmap().Prefix(ip.Unmap().BitLen())
	}
	if err != nil {
		return nil, errors.New("want an IP address or a CIDR")
	}
	return func(r *Record) bool { return prefix.Contains(end(r).IP) || prefix.Contains(end(r).RealIP()) }, nil
}
