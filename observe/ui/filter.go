package ui

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"causeway/identity"
	"causeway/lb"
	"causeway/lb/outcome"
	"causeway/observe/flow"
	"causeway/observe/flow/flowjoin"
	"causeway/observe/ui/internal/servicemap"
)

// filterField is a parameter of the flow table.
type filterField struct {
	Name, Label, Hint string
	Options           []string
}

// endFields also exist with the prefixes "from-" and "to-".
var endFields = []filterField{
	{Name: "cluster", Label: "Cluster"},
	{Name: "namespace", Label: "Namespace"},
	{Name: "workload", Label: "Workload"},
	{Name: "pod", Label: "Pod", Hint: "name prefix"},
	{Name: "ip", Label: "IP", Hint: "address or CIDR"},
	{Name: "label", Label: "Labels", Hint: "app=cart"},
}

var filterFields = func() []filterField {
	all := slices.Concat(endFields[:3], []filterField{
		{Name: "service", Label: "Service", Hint: "[namespace/]name"},
		{Name: "verdict", Label: "Verdict", Options: []string{"forwarded", "dropped", "audited", "redirected"}},
		{Name: "failure", Label: "Failure", Options: failureNames()},
		{Name: "kind", Label: "Kind", Options: []string{"connection", "request", "dns", "policy", "drop"}},
	}, endFields[3:], []filterField{
		{Name: "port", Label: "Destination port"},
		{Name: "protocol", Label: "Protocol", Options: []string{"tcp", "udp", "sctp", "icmp", "http", "grpc", "dns"}},
		{Name: "state", Label: "Connection state", Options: stateNames()},
		{Name: "http-status", Label: "HTTP status", Hint: "404 or 5+"},
		{Name: "http-method", Label: "HTTP method"},
		{Name: "http-path", Label: "HTTP path", Hint: "regular expression"},
		{Name: "route", Label: "Route or gateway", Hint: "kind/namespace/name"},
		{Name: "to-name", Label: "External DNS name", Hint: "*.example.com"},
		{Name: "trace-id", Label: "Trace ID"},
		{Name: "dns-query", Label: "DNS query", Hint: "regular expression"},
		{Name: "policy", Label: "Policy", Hint: "namespace/name"},
	})
	for _, prefix := range []string{"From", "To"} {
		for _, f := range endFields {
			all = append(all, filterField{Name: strings.ToLower(prefix) + "-" + f.Name, Label: prefix + " " + strings.Replace(f.Name, "ip", "IP", 1), Hint: f.Hint})
		}
	}
	return append(all, filterField{Name: "node", Label: "Observing node", Hint: "cluster/node"}, filterField{Name: "reason", Label: "Drop reason"})
}()

// primaryFields is the number of filterFields that are always visible.
const primaryFields = 7

func failureNames() []string {
	names := []string{string(outcome.AnyFailure)}
	for _, kind := range flow.FailureKinds() {
		names = append(names, string(kind))
	}
	return names
}

func stateNames() (names []string) {
	for state := range maps.Keys(stateLabels) {
		names = append(names, string(state))
	}
	slices.Sort(names)
	return names
}

// selection is a parsed set of filters.
type selection struct {
	key   string
	query flowjoin.Query
	// services are matched exactly, after the query has matched them by prefix. One
	// that starts with the slash is in any namespace.
	services []string
}

// includes reports whether the selection has a Service, or its ServiceImport.
func (s selection) includes(service lb.Name) bool {
	return slices.ContainsFunc(s.services, func(wanted string) bool {
		name := lb.ParseName(wanted)
		sameName := service.Name == name.Name || service.Name == name.Name+lb.ImportSuffix
		return sameName && (name.Namespace == "" || name.Namespace == service.Namespace)
	})
}

// parseFilters combines different parameters with AND, and repeated ones with
// OR. End fields without a prefix describe one end, which may be either.
func parseFilters(q url.Values) (selection, error) {
	for i, name := range q["service"] {
		q["service"][i] = serviceName(name)
	}
	if err := checkFilters(q); err != nil {
		return selection{}, err
	}
	var services []string
	for _, name := range q["service"] {
		if !strings.Contains(name, "/") {
			name = "/" + name
		}
		services = append(services, name)
	}
	f := flow.Filter{
		Services: services, Kinds: convert[flow.Kind](q["kind"]), Verdicts: convert[flow.Verdict](q["verdict"]),
		Protocols: q["protocol"], Nodes: q["node"], Reasons: q["reason"], Policies: q["policy"], Statuses: q["http-status"],
		Methods: q["http-method"], Paths: q["http-path"], Queries: q["dns-query"], TraceIDs: q["trace-id"],
		Failures: convert[outcome.Failure](q["failure"]), Routes: q["route"],
	}
	var ports []uint16
	for _, text := range q["port"] {
		port, err := strconv.ParseUint(text, 10, 16)
		if err != nil {
			return selection{}, fmt.Errorf("port %q: want a number from 0 to 65535", text)
		}
		ports = append(ports, uint16(port))
	}
	s := selection{key: q.Encode(), services: services}
	s.query.Scope, s.query.States = flow.Mesh, convert[flow.State](q["state"])
	for _, either := range []string{"from-", "to-"} {
		f.Source, f.Destination = endFilter(q, "from-", either), endFilter(q, "to-", either)
		f.Destination.Ports = ports
		f.Destination.Names = q["to-name"]
		s.query.Include = append(s.query.Include, f)
	}
	if len(s.services) == 1 {
		s.query.Exclude = append(s.query.Exclude, longerNames(s.services[0]))
	}
	_, err := s.query.Compile()
	return s, err
}

// maxFilterValues keeps the product of namespaces and pods small.
const maxFilterValues = 20

func checkFilters(q url.Values) error {
	var known []string
	for _, f := range filterFields {
		known = append(known, f.Name)
	}
	for _, name := range slices.Sorted(maps.Keys(q)) {
		switch {
		case !slices.Contains(known, name):
			return fmt.Errorf("unknown filter %q: want one of %s", name, strings.Join(known, ", "))
		case len(q[name]) > maxFilterValues:
			return fmt.Errorf("filter %q has more than %d values", name, maxFilterValues)
		case len(q[name]) > 0 && len(q["from-"+name])+len(q["to-"+name]) > 0:
			return fmt.Errorf("filter %[1]q matches either end, and cannot be combined with from-%[1]s or to-%[1]s", name)
		}
		for _, value := range q[name] {
			if err := checkFilterValue(name, value); err != nil {
				return fmt.Errorf("%s %q: %w", name, value, err)
			}
		}
	}
	return nil
}

func checkFilterValue(name, value string) error {
	switch {
	case name == "state" && !slices.Contains(stateNames(), value):
		return fmt.Errorf("want one of %s", strings.Join(stateNames(), ", "))
	case name == "service" && strings.HasSuffix(value, "/"):
		return errors.New("want NAME or NAMESPACE/NAME")
	case (strings.HasSuffix(name, "namespace") || strings.HasSuffix(name, "pod")) && strings.Contains(value, "/"):
		return errors.New("want a name without a slash; namespace and pod are separate filters")
	}
	return nil
}

// endFilter returns the filter for one end, with the unprefixed fields if it is either.
func endFilter(q url.Values, end, either string) flow.EndFilter {
	get := func(name string) []string {
		if end == either && len(q[name]) > 0 {
			return q[name]
		}
		return q[end+name]
	}
	f := flow.EndFilter{Clusters: get("cluster"), Workloads: get("workload"), IPs: get("ip"), Labels: get("label")}
	namespaces := get("namespace")
	pods := get("pod")
	for i := range max(len(namespaces), min(len(pods), 1)) {
		for j := range max(len(pods), 1) {
			f.Pods = append(f.Pods, at(namespaces, i)+"/"+at(pods, j))
		}
	}
	return f
}

// at returns "" beyond the end of the list.
func at(list []string, i int) string {
	if i < len(list) {
		return list[i]
	}
	return ""
}

// longerNames matches the Services whose names extend the given one. The agents
// match by prefix, so a busy cart-db could otherwise displace all flows of cart.
func longerNames(service string) (f flow.Filter) {
	for _, c := range "abcdefghijklmnopqrstuvwxyz0123456789-" {
		f.Services = append(f.Services, service+string(c))
	}
	return f
}

func convert[T ~string](values []string) (out []T) {
	for _, v := range values {
		out = append(out, T(v))
	}
	return out
}

// filterForm shows the filters of a URL.
type filterForm struct {
	Primary, More []filterInput
	Chips         []filterChip
	// Error says why the filters are invalid.
	Error string
}

type filterInput struct {
	filterField
	Value string
	// Others are the values after the first, which the form must preserve.
	Others []string
}

type filterChip struct{ Name, Value, Remove string }

func formOf(q url.Values) (form filterForm) {
	var inputs []filterInput
	for _, f := range filterFields {
		values := q[f.Name]
		in := filterInput{filterField: f, Value: at(values, 0), Others: values[min(1, len(values)):]}
		if f.Options != nil && !slices.Contains(f.Options, cmp.Or(in.Value, f.Options[0])) {
			in.Options = append(slices.Clone(f.Options), in.Value)
		}
		inputs = append(inputs, in)
		for i, value := range values {
			rest := maps.Clone(q)
			rest[f.Name] = slices.Delete(slices.Clone(values), i, i+1)
			form.Chips = append(form.Chips, filterChip{f.Name, value, relink("/flows", rest)})
		}
	}
	form.Primary = inputs[:primaryFields]
	form.More = inputs[primaryFields:]
	return form
}

// vertexFilters returns the parameters that select a workload or namespace, an
// external host, or the requests through a gateway.
func vertexFilters(prefix string, v flow.Vertex) []string {
	switch {
	case v.Kind != "":
		return []string{"route", v.Kind + "/" + vertexName(v), "node", v.Cluster + "/"}
	case v.Host == servicemap.Unnamed, v == flow.Vertex{}:
		return []string{"to-workload", identity.World.String()}
	case v.Host != "":
		return []string{"to-name", v.Host}
	}
	return []string{prefix + "cluster", v.Cluster, prefix + "namespace", v.Namespace, prefix + "workload", v.Workload}
}

// flowsBetween links to the flows from one workload to another.
func flowsBetween(from, to flow.Vertex, more ...string) string {
	return link("/flows", slices.Concat(vertexFilters("from-", from), vertexFilters("to-", to), more)...)
}
