package hubble

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	flowpb "github.com/cilium/cilium/api/v1/flow"

	"causeway/observe/flow"
)

// filter is a compiled FlowFilter. An event matches if its record matches the
// view for the event's direction, and all checks hold.
type filter struct {
	forward, reply view
	checks         []func(Event) bool
}

// view is a FlowFilter in terms of records, for the events of one direction.
// It may match too many records, but never too few, so nodes can apply it.
type view struct {
	flow.Filter
	// never is set if no event of this direction can match.
	never   bool
	matcher *flow.Matcher
}

func (f *filter) match(e Event) bool {
	v := &f.forward
	if e.Reply {
		v = &f.reply
	}
	return !v.never && v.matcher.Match(e.Record) &&
		!slices.ContainsFunc(f.checks, func(holds func(Event) bool) bool { return !holds(e) })
}

// check requires that one of the values matches, if there are any.
func check[T any](f *filter, values []T, matches func(Event, T) bool) {
	if len(values) > 0 {
		f.checks = append(f.checks, func(e Event) bool {
			return slices.ContainsFunc(values, func(v T) bool { return matches(e, v) })
		})
	}
}

// compileFilter handles the fields that [supportedFilters] lists.
func compileFilter(m *flowpb.FlowFilter) (_ *filter, err error) {
	f := &filter{}
	source, sourceErr := f.end(Event.Source, endFields{
		m.SourceClusterName, m.SourcePod, m.SourceLabel, m.SourceFqdn, m.SourceIp, m.SourcePort, m.SourceIdentity, m.SourceWorkload,
	})
	destination, destinationErr := f.end(Event.Destination, endFields{
		m.DestinationClusterName, m.DestinationPod, m.DestinationLabel, m.DestinationFqdn, m.DestinationIp, m.DestinationPort, m.DestinationIdentity, m.DestinationWorkload,
	})
	if err := cmp.Or(sourceErr, destinationErr, f.addHTTP(m)); err != nil {
		return nil, err
	}
	f.addChecks(m)

	both := commonView(m)
	f.forward = both
	f.reply = both
	f.forward.Source = source
	f.forward.Destination = destination
	f.forward.Services = m.DestinationService
	f.reply.Source = destination
	f.reply.Destination = source
	f.reply.Services = m.SourceService
	f.forward.never = both.never || len(m.SourceService) > 0 || len(m.HttpStatusCode) > 0
	f.reply.never = both.never || len(m.DestinationService) > 0
	if slices.Contains(m.Verdict, flowpb.Verdict_FORWARDED) {
		f.reply.Verdicts = nil // every reply is forwarded
	}
	for _, v := range []*view{&f.forward, &f.reply} {
		if v.matcher, err = (flow.Query{Include: []flow.Filter{v.Filter}}).Compile(); err != nil {
			return nil, err
		}
	}
	return f, nil
}

// commonView translates the fields that are the same in both directions.
func commonView(m *flowpb.FlowFilter) view {
	v := view{
		Nodes: m.NodeName, Statuses: m.HttpStatusCode, Methods: m.HttpMethod, Queries: m.DnsQuery, TraceIDs: m.TraceId,
		Verdicts: keysOf(verdicts, m.Verdict), Directions: keysOf(directions, m.TrafficDirection), Kinds: kinds(m.EventType)}
	if len(m.DropReasonDesc) > 0 {
		v.Verdicts = []flow.Verdict{flow.Dropped}
	}
	if len(m.HttpPath)+len(m.HttpUrl) > 0 {
		v.Kinds = []flow.Kind{flow.KindRequest}
	}
	// Hubble knows these protocols, but no record has them.
	v.Protocols = slices.DeleteFunc(slices.Clone(m.Protocol), func(p string) bool {
		return strings.EqualFold(p, "vrrp") || strings.EqualFold(p, "igmp")
	})
	v.never = len(m.Protocol) > 0 && len(v.Protocols) == 0
	return v
}

// keysOf returns the sorted keys that have one of the values.
func keysOf[K cmp.Ordered, V comparable](m map[K]V, values []V) (keys []K) {
	for key, value := range m {
		if slices.Contains(values, value) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

// kinds returns the kinds of records that can have events of these types, or
// nil for all.
func kinds(types []*flowpb.EventTypeFilter) (all []flow.Kind) {
	for _, t := range types {
		switch t.GetType() {
		case typeL7:
			all = append(all, flow.KindRequest, flow.KindDNS)
		case typePolicy:
			all = append(all, flow.KindPolicy)
		case typeDrop:
			all = append(all, flow.KindDrop, flow.KindPolicy)
		default:
			return nil
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

func (f *filter) addChecks(m *flowpb.FlowFilter) {
	check(f, m.Verdict, func(e Event, v flowpb.Verdict) bool { return e.Verdict() == v })
	check(f, m.TrafficDirection, func(e Event, d flowpb.TrafficDirection) bool { return e.Direction() == d })
	check(f, m.IpVersion, func(e Event, v flowpb.IPVersion) bool { return e.ipVersion() == v })
	check(f, m.Reply, func(e Event, reply bool) bool { return e.Reply == reply })
	check(f, m.Encrypted, func(e Event, encrypted bool) bool { return e.Record.Encrypted == encrypted })
	check(f, m.DropReasonDesc, func(e Event, r flowpb.DropReason) bool {
		return e.Verdict() == flowpb.Verdict_DROPPED && e.DropReason() == r
	})
	check(f, m.EventType, func(e Event, t *flowpb.EventTypeFilter) bool {
		kind, subtype := e.eventType()
		return (t.GetType() == 0 || t.GetType() == kind) && (!t.GetMatchSubType() || t.GetSubType() == subtype)
	})
	check(f, m.TcpFlags, func(e Event, want *flowpb.TCPFlags) bool {
		flags := e.TCPFlags()
		return flags != 0 && !want.GetNS() && flagBits(want)&^flags == 0
	})
	if len(m.Uuid) > 0 {
		f.checks = append(f.checks, func(e Event) bool { return slices.Contains(m.Uuid, e.uuid()) })
	}
}

func flagBits(f *flowpb.TCPFlags) (bits uint8) {
	for i, set := range []bool{f.GetFIN(), f.GetSYN(), f.GetRST(), f.GetPSH(), f.GetACK(), f.GetURG(), f.GetECE(), f.GetCWR()} {
		if set {
			bits |= 1 << i
		}
	}
	return bits
}

// addHTTP matches the URL as it is sent, and the path with its escapes decoded.
func (f *filter) addHTTP(m *flowpb.FlowFilter) error {
	paths, pathErr := parseAll("http_path", m.HttpPath, regexp.Compile)
	urls, urlErr := parseAll("http_url", m.HttpUrl, regexp.Compile)
	check(f, paths, func(e Event, re *regexp.Regexp) bool {
		if e.Record.Request == nil {
			return false
		}
		path, err := url.PathUnescape(e.Record.Request.Path)
		if err != nil {
			path = e.Record.Request.Path
		}
		return re.MatchString(path)
	})
	check(f, urls, func(e Event, re *regexp.Regexp) bool {
		return e.Record.Request != nil && re.MatchString(requestURL(e.Record.Request))
	})
	return cmp.Or(pathErr, urlErr)
}

func parseAll[T any](field string, values []string, parse func(string) (T, error)) (all []T, err error) {
	for _, value := range values {
		parsed, err := parse(value)
		if err != nil {
			return nil, fmt.Errorf("%s %.100q: %w", field, value, err)
		}
		all = append(all, parsed)
	}
	return all, nil
}

// endFields are a FlowFilter's fields for the source or the destination.
type endFields struct {
	clusters, pods, labels, names, ips, ports []string
	identities                                []uint32
	workloads                                 []*flowpb.Workload
}

// end translates one end's fields, and adds checks where a record's filter is
// wider than Hubble's.
func (f *filter) end(of func(Event) flow.End, m endFields) (flow.EndFilter, error) {
	prefixes, ipErr := parseAll("IP", m.ips, parsePrefix)
	ports, portErr := parseAll("port", m.ports, parsePort)
	check(f, prefixes, func(e Event, p netip.Prefix) bool { return p.Contains(of(e).IP) })
	check(f, ports, func(e Event, _ uint16) bool {
		return e.Record.Protocol == "TCP" || e.Record.Protocol == "UDP" || e.Record.Protocol == "SCTP"
	})
	check(f, m.workloads, func(e Event, w *flowpb.Workload) bool {
		end := of(e)
		return hasWorkload(end) && cmp.Or(w.GetName(), end.Workload) == end.Workload && cmp.Or(w.GetKind(), end.WorkloadKind) == end.WorkloadKind
	})
	end := flow.EndFilter{Clusters: m.clusters, Pods: m.pods, Labels: m.labels, Names: m.names, IPs: m.ips, Ports: ports, Identities: m.identities}
	for _, w := range m.workloads {
		pattern := w.GetKind() + "/" + w.GetName()
		if pattern == "/" || strings.Count(pattern, "/") > 1 {
			end.Workloads = nil // has no pattern, so the check alone decides
			break
		}
		end.Workloads = append(end.Workloads, pattern)
	}
	return end, cmp.Or(ipErr, portErr)
}

func parsePrefix(text string) (netip.Prefix, error) {
	if ip, err := netip.ParseAddr(text); err == nil {
		return ip.Unmap().Prefix(ip.Unmap().BitLen())
	}
	prefix, err := netip.ParsePrefix(text)
	if err != nil {
		return prefix, errors.New("want an IP address or a CIDR")
	}
	return prefix, nil
}

func parsePort(text string) (uint16, error) {
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return 0, errors.New("want a number up to 65535")
	}
	return uint16(port), nil
}
