package flowcmd

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/lb/outcome"
	"causeway/observe/flow"
)

// filterFlag is a filter of "observe". Its name is the hubble CLI's.
type filterFlag struct {
	name, short, usage string
	// whole means that a comma is part of a value, and does not separate values.
	whole bool
	// One of these returns the field to set. Pods, ports and the like have none.
	end    func(*flow.EndFilter) *[]string
	record func(*flow.Filter) *[]string
}

// endFlags also exist with the prefixes "from-" and "to-".
var endFlags = []filterFlag{
	{name: "namespace", short: "n", usage: "`NAMESPACE`"},
	{name: "pod", usage: "pod name `PREFIX`, or NAMESPACE/PREFIX"},
	{name: "workload", usage: "workload `NAME`, or KIND/NAME", end: func(f *flow.EndFilter) *[]string { return &f.Workloads }},
	{name: "label", short: "l", usage: "label `SELECTOR`", whole: true, end: func(f *flow.EndFilter) *[]string { return &f.Labels }},
	{name: "cluster", usage: "cluster `NAME`", end: func(f *flow.EndFilter) *[]string { return &f.Clusters }},
	{name: "ip", usage: "`IP` or CIDR", end: func(f *flow.EndFilter) *[]string { return &f.IPs }},
	{name: "port", usage: "`PORT`"},
	{name: "identity", usage: "identity `NUMBER`"},
	{name: "fqdn", usage: "DNS `NAME` (* is a wildcard)", end: func(f *flow.EndFilter) *[]string { return &f.Names }},
}

var recordFlags = []filterFlag{
	{name: "to-service", usage: "name `PREFIX` of the Service that was dialed, or NAMESPACE/PREFIX"},
	{name: "service", usage: "the same as --to-service `PREFIX`"},
	{name: "verdict", usage: "`VERDICT`: " + choices(flowVerdicts)},
	{name: "failure", usage: "`KIND` of failure: " + choices(flowFailures)},
	{name: "route", usage: "request's route or Gateway, as `KIND/NAMESPACE/NAME`", record: func(f *flow.Filter) *[]string { return &f.Routes }},
	{name: "protocol", usage: "`PROTOCOL`: tcp, udp, sctp, icmp, icmpv4, icmpv6, http, grpc or dns", record: func(f *flow.Filter) *[]string { return &f.Protocols }},
	{name: "policy", usage: "deciding policy's `NAME`, or NAMESPACE/NAME", record: func(f *flow.Filter) *[]string { return &f.Policies }},
	{name: "drop-reason", usage: "`REASON` of a drop, as this command prints it", whole: true, record: func(f *flow.Filter) *[]string { return &f.Reasons }},
	{name: "http-status", usage: "HTTP `STATUS` such as 404, or a prefix such as 5+", record: func(f *flow.Filter) *[]string { return &f.Statuses }},
	{name: "http-method", usage: "HTTP `METHOD`", record: func(f *flow.Filter) *[]string { return &f.Methods }},
	{name: "http-path", usage: "RE2 `REGEXP` for the HTTP path", whole: true, record: func(f *flow.Filter) *[]string { return &f.Paths }},
	{name: "trace-id", usage: "trace `ID` of a request", record: func(f *flow.Filter) *[]string { return &f.TraceIDs }},
	{name: "dns-query", usage: "RE2 `REGEXP` for a queried DNS name", whole: true, record: func(f *flow.Filter) *[]string { return &f.Queries }},
	{name: "node-name", usage: "recording `NODE`, CLUSTER/NODE or CLUSTER/ (* is a wildcard)", record: func(f *flow.Filter) *[]string { return &f.Nodes }},
	{name: "traffic-direction", usage: "recording end's `DIRECTION`: egress or ingress"},
	{name: "type", short: "t", usage: "record `TYPE`: connection, drop, policy, dns or request"},
}

var (
	flowVerdicts = []flow.Verdict{flow.Forwarded, flow.Dropped, flow.Audited, flow.Redirected}
	flowFailures = append([]outcome.Failure{outcome.AnyFailure}, flow.FailureKinds()...)
	// flowTypes includes the hubble CLI's names.
	flowTypes = map[string][]flow.Kind{
		"connection": {flow.KindConnection}, "drop": {flow.KindDrop}, "policy": {flow.KindPolicy}, "dns": {flow.KindDNS}, "request": {flow.KindRequest},
		"trace": {flow.KindConnection}, "policy-verdict": {flow.KindPolicy}, "l7": {flow.KindRequest, flow.KindDNS},
	}
	traceIDSyntax = regexp.MustCompile(`^[0-9a-fA-F]{32}$`)
)

// filterValues holds the values of filter flags by name.
type filterValues map[string][]string

// flowFilters collects the filter flags in order, because --not applies to the next one.
type flowFilters struct {
	names   []string
	include filterValues
	exclude []filterValues
	negated bool
}

// flagFunc is a flag whose values go to a function.
type flagFunc struct {
	kind string
	set  func(string) error
}

func (f flagFunc) String() string     { return "" }
func (f flagFunc) Type() string       { return f.kind }
func (f flagFunc) Set(s string) error { return f.set(s) }

// Repeatable says that the flag's values add up.
func (flagFunc) Repeatable() {}

func (f *flowFilters) register(cmd *cobra.Command) {
	f.include = filterValues{}
	not := cmd.Flags().VarPF(flagFunc{"bool", func(value string) error {
		if value != "true" || f.negated {
			return errors.New("want a filter after it, as in --not --port 53")
		}
		f.negated = true
		return nil
	}}, "not", "", "exclude what the next filter matches")
	not.NoOptDefVal = "true"
	not.DefValue = "false"
	add := func(name, short, usage string, whole bool) {
		f.names = append(f.names, "--"+name)
		cmd.Flags().VarP(flagFunc{"string", func(value string) error { return f.set(name, value, whole) }}, name, short, usage)
	}
	for _, flag := range endFlags {
		add(flag.name, flag.short, "either end's "+flag.usage, flag.whole)
		add("from-"+flag.name, "", "source's "+flag.usage, flag.whole)
		add("to-"+flag.name, "", "destination's "+flag.usage, flag.whole)
	}
	for _, flag := range recordFlags {
		add(flag.name, flag.short, flag.usage, flag.whole)
	}
}

func (f *flowFilters) set(name, value string, whole bool) error {
	values := []string{value}
	if !whole {
		values = strings.Split(value, ",")
	}
	if slices.Contains(values, "") {
		return errors.New("a value is empty")
	}
	if name == "service" || name == "to-service" {
		values = servicePatterns(values)
	}
	if f.negated {
		f.exclude = append(f.exclude, filterValues{name: values})
		f.negated = false
	} else {
		f.include[name] = append(f.include[name], values...)
	}
	return nil
}

// servicePatterns rewrites the usual forms of a Service's name as [NAMESPACE/]PREFIX.
func servicePatterns(values []string) (patterns []string) {
	for _, text := range values {
		ref, err := cli.ParseService(text, "")
		switch {
		case err != nil: // a pattern such as "shop/"
			patterns = append(patterns, text)
		case ref.Name.Namespace != "":
			patterns = append(patterns, ref.Name.String())
		case ref.Literal.Name != "":
			patterns = append(patterns, ref.Name.Name, ref.Literal.String())
		default:
			patterns = append(patterns, text)
		}
	}
	return patterns
}

// explain adds the valid filters to the error about an unknown flag.
func (f *flowFilters) explain(err error) error {
	_, unknown := errors.AsType[*pflag.NotExistError](err)
	if !unknown {
		return err
	}
	return fmt.Errorf("%w; the filters are --state, %s", err, strings.Join(f.names, ", "))
}

func (f *flowFilters) build() (include, exclude []flow.Filter, err error) {
	if f.negated {
		return nil, nil, errors.New("--not: want a filter after it, as in --not --port 53")
	}
	for _, values := range f.exclude {
		filters, err := f.include.qualified(values).filters()
		if err != nil {
			return nil, nil, err
		}
		exclude = append(exclude, filters...)
	}
	if len(f.include) > 0 {
		include, err = f.include.filters()
	}
	return include, exclude, err
}

// qualified returns the values of a --not, with the pods and Services in the
// namespaces that v selects.
func (v filterValues) qualified(excluded filterValues) filterValues {
	excluded = maps.Clone(excluded)
	for name, prefix := range map[string]string{"pod": "", "from-pod": "from-", "to-pod": "to-", "service": "to-", "to-service": "to-"} {
		excluded[name] = qualify(excluded[name], v.namespaces(prefix))
	}
	return excluded
}

// filters returns filters whose union equals the intersection of the flags. Each
// flag that applies to either end doubles their number.
func (v filterValues) filters() ([]flow.Filter, error) {
	var base flow.Filter
	if err := v.setRecordFields(&base); err != nil {
		return nil, err
	}
	all := []flow.Filter{base}
	for _, flag := range endFlags {
		if len(v[flag.name]) > 0 && len(v["from-"+flag.name])+len(v["to-"+flag.name]) > 0 && flag.name != "namespace" && flag.name != "pod" {
			return nil, fmt.Errorf("--%[1]s cannot be combined with --from-%[1]s or --to-%[1]s", flag.name)
		}
		for _, prefix := range []string{"from-", "to-", ""} {
			var err error
			if all, err = v.restrict(all, flag, prefix); err != nil {
				return nil, err
			}
		}
	}
	if len(all) == 0 {
		return nil, errors.New("the namespace and pod filters contradict each other")
	}
	return withDenials(all), nil
}

// restrict applies one of endFlags to each filter.
func (v filterValues) restrict(filters []flow.Filter, flag filterFlag, prefix string) (restricted []flow.Filter, err error) {
	values := v[prefix+flag.name]
	if len(values) == 0 {
		return filters, nil
	}
	for _, f := range filters {
		source := f
		destination := f
		for _, side := range []struct {
			prefix string
			filter *flow.Filter
			end    *flow.EndFilter
		}{{"from-", &source, &source.Source}, {"to-", &destination, &destination.Destination}} {
			if prefix != "" && prefix != side.prefix {
				continue
			}
			possible, err := v.setEndField(side.end, flag, prefix, values)
			if err != nil {
				return nil, fmt.Errorf("--%s%s %w", prefix, flag.name, err)
			}
			if possible {
				restricted = append(restricted, *side.filter)
			}
		}
	}
	return restricted, nil
}

// setEndField reports false if the end can then match nothing.
func (v filterValues) setEndField(end *flow.EndFilter, flag filterFlag, prefix string, values []string) (possible bool, err error) {
	switch flag.name {
	case "namespace":
		if i := slices.IndexFunc(values, func(s string) bool { return strings.Contains(s, "/") }); i >= 0 {
			return false, fmt.Errorf("%q: want a namespace's name", values[i])
		}
		end.Pods = intersectPods(end.Pods, qualify([]string{""}, values))
		return len(end.Pods) > 0, nil
	case "pod":
		end.Pods = intersectPods(end.Pods, qualify(values, v.namespaces(prefix)))
		return len(end.Pods) > 0, nil
	case "port":
		end.Ports, err = parseNumbers[uint16](values, 16)
	case "identity":
		end.Identities, err = parseNumbers[uint32](values, 24)
	default:
		*flag.end(end) = values
	}
	return true, err
}

// namespaces returns the namespaces for an unqualified pod or Service name.
func (v filterValues) namespaces(prefix string) []string {
	for _, name := range []string{prefix + "namespace", "namespace"} {
		if len(v[name]) > 0 {
			return v[name]
		}
	}
	return []string{"default"}
}

func qualify(names, namespaces []string) (all []string) {
	for _, name := range names {
		if strings.Contains(name, "/") {
			all = append(all, name)
			continue
		}
		for _, namespace := range namespaces {
			all = append(all, namespace+"/"+name)
		}
	}
	return all
}

// intersectPods returns the NAMESPACE/PREFIX patterns for the intersection of two
// lists. An empty first list matches everything.
func intersectPods(first, second []string) (both []string) {
	if len(first) == 0 {
		return second
	}
	for _, a := range first {
		for _, b := range second {
			namespaceA, prefixA, _ := strings.Cut(a, "/")
			namespaceB, prefixB, _ := strings.Cut(b, "/")
			// Of a string and its prefix, max is the longer.
			if (namespaceA == namespaceB || namespaceA == "" || namespaceB == "") && strings.HasPrefix(max(prefixA, prefixB), min(prefixA, prefixB)) {
				both = append(both, cmp.Or(namespaceA, namespaceB)+"/"+max(prefixA, prefixB))
			}
		}
	}
	return both
}

func parseNumbers[T uint16 | uint32](values []string, bits int) (numbers []T, err error) {
	for _, text := range values {
		n, err := strconv.ParseUint(text, 10, bits)
		if err != nil {
			return nil, fmt.Errorf("%q: want a number from 0 to %d", text, 1<<bits-1)
		}
		numbers = append(numbers, T(n))
	}
	return numbers, nil
}

func (v filterValues) setRecordFields(f *flow.Filter) (err error) {
	for _, flag := range recordFlags {
		if flag.record != nil {
			*flag.record(f) = v[flag.name]
		}
	}
	for _, id := range f.TraceIDs {
		if !traceIDSyntax.MatchString(id) {
			return fmt.Errorf("--trace-id %q: want 32 hexadecimal digits", id)
		}
	}
	f.Services = qualify(slices.Concat(v["to-service"], v["service"]), v.namespaces("to-"))
	for _, text := range v["type"] {
		name, err := oneOf("--type", text, slices.Sorted(maps.Keys(flowTypes)))
		if err != nil {
			return err
		}
		f.Kinds = append(f.Kinds, flowTypes[name]...)
	}
	if f.Verdicts, err = allOf("--verdict", v["verdict"], flowVerdicts); err != nil {
		return err
	}
	if f.Failures, err = allOf("--failure", v["failure"], flowFailures); err != nil {
		return err
	}
	f.Directions, err = allOf("--traffic-direction", v["traffic-direction"], []flow.Direction{flow.Egress, flow.Ingress})
	return err
}

// withDenials makes "--type drop" include policy denials, as it does in Hubble.
func withDenials(filters []flow.Filter) []flow.Filter {
	for _, f := range slices.Clone(filters) {
		if slices.Contains(f.Kinds, flow.KindDrop) && (len(f.Verdicts) == 0 || slices.Contains(f.Verdicts, flow.Dropped)) {
			f.Kinds = []flow.Kind{flow.KindPolicy}
			f.Verdicts = []flow.Verdict{flow.Dropped}
			filters = append(filters, f)
		}
	}
	return filters
}

// oneOf returns the valid value that equals text in any case.
func oneOf[T ~string](flag, text string, valid []T) (T, error) {
	if value := T(strings.ToLower(text)); slices.Contains(valid, value) {
		return value, nil
	}
	return "", fmt.Errorf("%s %q: want %s", flag, text, choices(valid))
}

func allOf[T ~string](flag string, texts []string, valid []T) (values []T, err error) {
	for _, text := range texts {
		value, err := oneOf(flag, text, valid)
		if err != nil {
			return nil, err
		}
		values = append(values, value)
	}
	return values, nil
}

// choices returns "a, b or c".
func choices[T ~string](values []T) string {
	texts := make([]string, len(values))
	for i, value := range values {
		texts[i] = string(value)
	}
	return strings.Join(texts[:len(texts)-1], ", ") + " or " + texts[len(texts)-1]
}
