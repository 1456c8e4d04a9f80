package observe

import (
	"context"
	"net"
	"strings"
	"testing"

	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/grpc"

	"causeway/lb/l7/exchange"
)

type fakeCollector struct {
	collector.UnimplementedTraceServiceServer
	names chan string
}

func (f *fakeCollector) Export(
	_ context.Context, r *collector.ExportTraceServiceRequest,
) (*collector.ExportTraceServiceResponse, error) {
	for _, of := range r.ResourceSpans {
		for _, scope := range of.ScopeSpans {
			for _, s := range scope.Spans {
				f.names <- s.Name
			}
		}
	}
	return &collector.ExportTraceServiceResponse{}, nil
}

func TestSpansReachACollector(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	fake := &fakeCollector{names: make(chan string, 10)}
	collector.RegisterTraceServiceServer(server, fake)
	go server.Serve(l)
	defer server.Stop()

	o := observer(t, Config{OTLP: l.Addr().String(), TracePercent: 100})
	b := table()
	o.observe(request(o, b, func(r *exchange.Record) {
		r.Protocol, r.GRPC, r.Path = exchange.GRPC, 0, []byte("/pkg.Service/Call")
	}))
	o.Close() // It flushes the remaining spans.
	select {
	case name := <-fake.names:
		if name != "pkg.Service/Call" {
			t.Errorf("the span is named %q", name)
		}
	default:
		t.Error("no span came")
	}
}

// The gateway's histogram leads to the client's trace, or to one that the proxy
// has started and exported.
func TestGatewayExemplars(t *testing.T) {
	for _, tc := range []struct {
		percent float64
		parent  string
		sampled bool
	}{
		{0, sampledParent, true},
		{100, "", true},
		{0, "", false},
		{100, strings.TrimSuffix(sampledParent, "1") + "0", false},
	} {
		o := observer(t, Config{Gateway: true})
		spans := tracetest.NewSpanRecorder()
		o.tracing = tracingTo(sdk.WithSpanProcessor(spans), Config{TracePercent: tc.percent})
		o.observe(request(o, table(), func(r *exchange.Record) { r.TraceParent = []byte(tc.parent) }))
		text := metrics(o)
		if strings.Contains(text, "trace_id") != tc.sampled || (len(spans.Ended()) == 1) != tc.sampled {
			t.Fatalf("%+v: %d spans, and these metrics:\n%s", tc, len(spans.Ended()), text)
		}
		if tc.sampled &&
			!strings.Contains(text, `le="0.005"} 1 # {trace_id="`+spans.Ended()[0].SpanContext().TraceID().String()) {
			t.Errorf("%+v: the exemplar is not the exported trace:\n%s", tc, text)
		}
	}
}
