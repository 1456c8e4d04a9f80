package hubble

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	flowpb "github.com/cilium/cilium/api/v1/flow"
	observerpb "github.com/cilium/cilium/api/v1/observer"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"causeway/observe/flow"
)

// request is a validated GetFlowsRequest.
type request struct {
	// query selects at least the records that have a matching flow.
	query                flow.Query
	whitelist, blacklist []*filter
	// first and last count matching flows. 0 means no limit.
	first, last uint64
	mask        mask
}

func (r *request) match(e Event) bool {
	matches := func(f *filter) bool { return f.match(e) }
	return (len(r.whitelist) == 0 || slices.ContainsFunc(r.whitelist, matches)) && !slices.ContainsFunc(r.blacklist, matches)
}

func parseRequest(m *observerpb.GetFlowsRequest) (_ *request, err error) {
	if err := checkFields(m.ProtoReflect()); err != nil {
		return nil, err
	}
	if m.First && m.Follow {
		return nil, errors.New("first and follow cannot be combined")
	}
	r := &request{query: flow.Query{Scope: flow.Mesh, Follow: m.Follow}, last: m.Number}
	if m.First {
		r.first = m.Number
		r.last = 0
	}
	if r.query.Since, err = parseTime("since", m.Since); err != nil {
		return nil, err
	}
	if r.query.Until, err = parseTime("until", m.Until); err != nil {
		return nil, err
	}
	if r.mask, err = parseMask(m.FieldMask); err != nil {
		return nil, err
	}
	if err := checkCost(r.query, slices.Concat(m.Whitelist, m.Blacklist)); err != nil {
		return nil, err
	}
	if r.whitelist, err = compileFilters(m.Whitelist); err != nil {
		return nil, err
	}
	if r.blacklist, err = compileFilters(m.Blacklist); err != nil {
		return nil, err
	}
	r.pushDown()
	return r, nil
}

func parseTime(field string, t *timestamppb.Timestamp) (time.Time, error) {
	if t == nil {
		return time.Time{}, nil
	}
	if err := t.CheckValid(); err != nil {
		return time.Time{}, fmt.Errorf("%s: %w", field, err)
	}
	return t.AsTime(), nil
}

// checkCost applies a query's limits to the number of filters, and to all their
// regular expressions together.
func checkCost(q flow.Query, filters []*flowpb.FlowFilter) error {
	for _, m := range filters {
		q.Include = append(q.Include, flow.Filter{Paths: slices.Concat(m.HttpPath, m.HttpUrl), Queries: m.DnsQuery})
	}
	_, err := q.Compile()
	return err
}

func compileFilters(list []*flowpb.FlowFilter) (all []*filter, err error) {
	for _, m := range list {
		f, err := compileFilter(m)
		if err != nil {
			return nil, err
		}
		all = append(all, f)
	}
	return all, nil
}

// pushDown lets the nodes apply the whitelist. The blacklist stays here, since
// it may exclude only one of a record's two flows.
func (r *request) pushDown() {
	q := r.query
	for _, f := range r.whitelist {
		for _, v := range []view{f.forward, f.reply} {
			if !v.never {
				q.Include = append(q.Include, v.Filter)
			}
		}
	}
	if _, err := q.Compile(); err == nil { // else too large, with two views of each filter
		r.query = q
	}
}

// supportedFilters are the fields that compileFilter applies.
var supportedFilters = strings.Fields(`
	source_cluster_name source_pod source_label source_fqdn source_ip source_port source_identity source_workload source_service
	destination_cluster_name destination_pod destination_label destination_fqdn destination_ip destination_port
	destination_identity destination_workload destination_service
	uuid traffic_direction verdict drop_reason_desc event_type protocol reply tcp_flags node_name ip_version encrypted
	dns_query http_status_code http_method http_path http_url trace_id experimental`)

// supported lists the fields that may be set in each message of a request. All
// others are rejected, so a field of a later Cilium is never silently ignored.
var supported = map[protoreflect.FullName][]string{
	"observer.GetFlowsRequest":  strings.Fields("number first follow blacklist whitelist since until field_mask experimental"),
	"flow.FlowFilter":           supportedFilters,
	"flow.Workload":             {"name", "kind"},
	"flow.EventTypeFilter":      {"type", "match_sub_type", "sub_type"},
	"flow.TCPFlags":             strings.Fields("FIN SYN RST PSH ACK URG ECE CWR NS"),
	"google.protobuf.Timestamp": {"seconds", "nanos"},
	"google.protobuf.FieldMask": {"paths"},
}

func checkFields(m protoreflect.Message) (err error) {
	message := m.Descriptor().FullName()
	if unknown := m.GetUnknown(); len(unknown) > 0 {
		// Older clients send their field mask here. Without it, they get all fields.
		number, _, size := protowire.ConsumeField(unknown)
		if message != "observer.GetFlowsRequest.Experimental" || number != 1 || size != len(unknown) {
			return fmt.Errorf("unknown field %d of %s; remove the option, which this version of Causeway does not know", number, message)
		}
	}
	m.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		switch {
		case !slices.Contains(supported[message], string(field.Name())):
			err = fmt.Errorf("%s is not supported by Causeway; remove it from the request", field.Name())
		case field.IsList():
			for i := range value.List().Len() {
				err = cmp.Or(err, checkValue(field, value.List().Get(i)))
			}
		default:
			err = checkValue(field, value)
		}
		return err == nil
	})
	return err
}

func checkValue(field protoreflect.FieldDescriptor, value protoreflect.Value) error {
	switch {
	case field.Message() != nil:
		return checkFields(value.Message())
	case field.Enum() != nil && field.Enum().Values().ByNumber(value.Enum()) == nil:
		return fmt.Errorf("%s has the unknown value %d", field.Name(), value.Enum())
	}
	return nil
}
