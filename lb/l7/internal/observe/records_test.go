package observe

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"

	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"causeway/lb/l7/exchange"
	"causeway/lb/routing/proxyrecord"
)

type recorded []string

func (all *recorded) Record(r *proxyrecord.Record) {
	*all = append(*all, fmt.Sprintf("%s %s %s %s %t", r.Service, r.Backend, r.Path, r.TraceID, r.Sampled))
}

func (*recorded) Flush(uint64) {}

func recording(t *testing.T) (o *Observer, drain func() recorded) {
	buffer := proxyrecord.NewBuffer()
	buffer.Enable(true)
	return observer(t, Config{Records: buffer}), func() (all recorded) {
		buffer.Send(context.Background(), func(frame []byte) error {
			if bytes.Contains(frame, []byte("secret")) {
				t.Error("the query string leaves the proxy")
			}
			proxyrecord.Read(bytes.NewReader(frame), &all)
			return io.EOF
		})
		return all
	}
}

func TestRecordsLeadToTraces(t *testing.T) {
	o, drain := recording(t)
	b := table()
	spans := tracetest.NewSpanRecorder()
	o.observe(request(o, b, nil))
	o.observe(request(o, b, func(r *exchange.Record) { r.Protocol = exchange.TCP })) // left to the datapath
	o.tracing = tracingTo(sdk.WithSpanProcessor(spans), Config{TracePercent: 100})
	o.observe(request(o, b, nil))
	o.observe(request(o, b, func(r *exchange.Record) { r.TraceParent = []byte(sampledParent) }))
	o.observe(request(o, b, func(r *exchange.Record) { r.TraceParent = []byte(sampledParent[:54] + "0") }))
	const common = "shop/web 10.0.0.1:80 /a "
	want := recorded{
		common + " false", common + spans.Ended()[0].SpanContext().TraceID().String() + " true",
		common + sampledParent[3:35] + " true", common + sampledParent[3:35] + " false",
	}
	if got := drain(); fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("got  %q\nwant %q", got, want)
	}
}

// The HTTP/2 engine passes on :authority and :path as the client sent them.
func TestCredentialsReachNoLogTapOrSpan(t *testing.T) {
	for _, target := range []string{"/a?secret", "/a;jsessionid=secret", "/a#secret"} {
		var log bytes.Buffer
		o := observer(t,
			Config{AccessLog: 100, Log: slog.New(slog.NewTextHandler(&log, nil))})
		spans := tracetest.NewSpanRecorder()
		o.tracing = tracingTo(sdk.WithSpanProcessor(spans), Config{TracePercent: 100})
		tap := o.Tap(key.Service, 100)
		o.observe(request(o, table(), func(r *exchange.Record) {
			r.Host, r.Path = []byte("user:secret@shop.example"), []byte(target)
		}))
		span := ""
		for _, a := range spans.Ended()[0].Attributes() {
			span += " " + a.Value.AsString()
		}
		for _, text := range []string{log.String(), fmt.Sprint(<-tap.Records), span} {
			if strings.Contains(text, "secret") || !strings.Contains(text, "shop.example") ||
				!strings.Contains(text, "/a ") {
				t.Errorf("%s is shown as %s", target, text)
			}
		}
	}
}

func TestRecordingAllocatesNothing(t *testing.T) {
	o, drain := recording(t)
	r := request(o, table(), func(r *exchange.Record) { r.TraceParent = []byte(sampledParent[:54] + "0") })
	if n := testing.AllocsPerRun(999, func() { o.observe(r) }); n > 0 {
		t.Errorf("%v allocations per request", n)
	}
	if n := len(drain()); n != 1000 {
		t.Errorf("%d records, want 1000", n)
	}
}
