package flowexport

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"net/netip"
	"strings"
	"time"

	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	logspb "go.opentelemetry.io/proto/otlp/logs/v1"

	"causeway/observe/flow"
)

// attributes omits zero values. Names follow OpenTelemetry's semantic
// conventions, or start with "causeway." where those have none.
type attributes []*commonpb.KeyValue

// textValue replaces invalid UTF-8, which would fail the whole batch.
func textValue(s string) *commonpb.AnyValue {
	return &commonpb.AnyValue{Value: &commonpb.AnyValue_StringValue{StringValue: strings.ToValidUTF8(s, "\uFFFD")}}
}

func (a *attributes) add(key string, value *commonpb.AnyValue) {
	*a = append(*a, &commonpb.KeyValue{Key: key, Value: value})
}

func (a *attributes) text(key, value string) {
	if value != "" {
		a.add(key, textValue(value))
	}
}

func intValue(n int64) *commonpb.AnyValue {
	return &commonpb.AnyValue{Value: &commonpb.AnyValue_IntValue{IntValue: n}}
}

func (a *attributes) number(key string, value int64) {
	if value != 0 {
		a.add(key, intValue(value))
	}
}

func (a *attributes) list(key string, values []string) {
	if len(values) == 0 {
		return
	}
	array := &commonpb.ArrayValue{}
	for _, v := range values {
		array.Values = append(array.Values, textValue(v))
	}
	a.add(key, &commonpb.AnyValue{Value: &commonpb.AnyValue_ArrayValue{ArrayValue: array}})
}

func (a *attributes) address(key string, ip netip.Addr) {
	if ip.IsValid() {
		a.text(key, ip.String())
	}
}

func logRecord(r *flow.Record, now time.Time) *logspb.LogRecord {
	out := &logspb.LogRecord{
		TimeUnixNano: uint64(r.Time.UnixNano()), ObservedTimeUnixNano: uint64(now.UnixNano()),
		SeverityNumber: logspb.SeverityNumber_SEVERITY_NUMBER_INFO, SeverityText: "INFO",
		EventName: "causeway.flow." + string(r.Kind), Body: textValue(summary(r)),
	}
	if r.Verdict == flow.Dropped {
		out.SeverityNumber = logspb.SeverityNumber_SEVERITY_NUMBER_WARN
		out.SeverityText = "WARN"
	}
	a := make(attributes, 0, 32)
	a.flow(r)
	a.end("source", r.Source)
	a.end("destination", r.Destination)
	if r.DNS != nil {
		a.dns(r.DNS)
	}
	if q := r.Request; q != nil {
		a.request(q)
		if id, err := hex.DecodeString(q.TraceID); err == nil && len(id) == 16 {
			out.TraceId = id
			if q.Sampled {
				out.Flags = 1
			}
		}
	}
	out.Attributes = a
	return out
}

func summary(r *flow.Record) string {
	name := func(e flow.End) string {
		if e.Who != nil && e.Pod != "" {
			return e.Cluster + "/" + e.Namespace + "/" + e.Pod
		}
		if e.IP.IsValid() {
			return e.IP.String()
		}
		return "unknown"
	}
	return fmt.Sprintf("%s %s: %s -> %s", r.Kind, cmp.Or(string(r.Event), string(r.Verdict)), name(r.Source),
		name(r.Destination))
}

func (a *attributes) flow(r *flow.Record) {
	a.text("network.transport", strings.ToLower(r.Protocol))
	if ip := r.Source.IP; ip.Is4() {
		a.text("network.type", "ipv4")
	} else if ip.Is6() {
		a.text("network.type", "ipv6")
	}
	a.number("causeway.sequence", int64(r.Sequence))
	a.text("causeway.kind", string(r.Kind))
	a.text("causeway.event", string(r.Event))
	a.text("causeway.verdict", string(r.Verdict))
	a.text("causeway.direction", string(r.Direction))
	a.text("causeway.drop_reason", r.Reason)
	if r.Encrypted {
		a.add("causeway.encrypted", &commonpb.AnyValue{Value: &commonpb.AnyValue_BoolValue{BoolValue: true}})
	}
	if r.Moved {
		a.add("causeway.moved", &commonpb.AnyValue{Value: &commonpb.AnyValue_BoolValue{BoolValue: true}})
	}
	if r.Authenticated {
		a.add("causeway.authenticated", &commonpb.AnyValue{Value: &commonpb.AnyValue_BoolValue{BoolValue: true}})
	}
	if r.Service != nil {
		a.text("causeway.service", r.Service.Namespace+"/"+r.Service.Name.Name)
		a.text("causeway.service.import", r.Service.Import)
	}
	// Added, not Total, so that a store can sum them.
	a.number("causeway.bytes", int64(r.Added.Bytes))
	a.number("causeway.packets", int64(r.Added.Packets))
	a.number("causeway.reply_bytes", int64(r.Added.ReplyBytes))
	a.number("causeway.reply_packets", int64(r.Added.ReplyPackets))
	var policies []string
	for _, p := range r.Policies {
		policies = append(policies, p.Kind+"/"+strings.TrimPrefix(p.Namespace+"/"+p.Name, "/"))
	}
	a.list("causeway.policies", policies)
}

func (a *attributes) end(side string, e flow.End) {
	a.address(side+".address", e.IP)
	a.number(side+".port", int64(e.Port))
	own := "causeway." + side
	a.number(own+".identity", int64(e.Identity))
	if e.Who == nil {
		return
	}
	a.text(own+".cluster", e.Cluster)
	a.text(own+".node", e.Node)
	a.text(own+".namespace", e.Namespace)
	a.text(own+".pod", e.Pod)
	a.text(own+".workload", e.Workload)
	a.address(own+".real_address", e.Real)
	a.list(own+".names", e.Names)
}

func (a *attributes) request(q *flow.Request) {
	a.text("http.request.method", q.Method)
	a.text("server.address", q.Host)
	a.text("url.path", q.Path)
	a.number("http.response.status_code", int64(q.Status))
	a.number("http.request.resend_count", int64(q.Retries))
	a.text("network.protocol.name", "http")
	if q.Protocol == "grpc" {
		a.text("rpc.system", "grpc")
		a.text("network.protocol.version", "2")
	} else {
		a.text("network.protocol.version", strings.TrimPrefix(q.Protocol, "http/"))
	}
	if q.GRPC != nil {
		a.add("rpc.grpc.status_code", intValue(int64(*q.GRPC)))
	}
	a.number("causeway.latency_ns", int64(q.Latency))
	a.text("causeway.local", q.Local)
	a.text("causeway.parent", q.Parent)
	a.text("causeway.route", q.Route)
}

func (a *attributes) dns(d *flow.DNS) {
	a.text("dns.question.name", d.Query)
	a.text("causeway.dns.type", d.Type)
	a.text("causeway.dns.rcode", d.RCode)
	var answers []string
	for _, ip := range d.IPs {
		answers = append(answers, ip.String())
	}
	a.list("dns.answers", answers)
}
