package observe

import (
	"context"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"go.opentelemetry.io/otel/attribute"
	otelcodes "go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc/credentials"

	"causeway/internal/publicca"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/outcome"
)

// tracing creates spans for finished requests and exports them in batches. It
// drops spans when its queue is full.
type tracing struct {
	provider *sdk.TracerProvider
	tracer   trace.Tracer
	table    *balance.Table // may be nil
}

// flushTimeout limits the final flush of spans.
const flushTimeout = 3 * time.Second

func newTracing(cfg Config) (*tracing, error) {
	to := []otlptracegrpc.Option{otlptracegrpc.WithEndpoint(cfg.OTLP), otlptracegrpc.WithInsecure()}
	if strings.Contains(cfg.OTLP, "://") {
		to = []otlptracegrpc.Option{otlptracegrpc.WithEndpointURL(cfg.OTLP)}
	}

	switch secure := strings.HasPrefix(cfg.OTLP, "https://"); {
	case secure && cfg.OTLPCAFile != "":
		to = append(to, otlptracegrpc.WithTLSCredentials(credentials.NewClientTLSFromCert(collectorCAs(cfg), "")))
	case secure:
		publicca.Install() // OpenTelemetry's environment variables may name others.
	}
	exporter, err := otlptracegrpc.New(context.Background(), to...) // It connects lazily.
	if err != nil {
		return nil, fmt.Errorf("spans can't be sent to %s: %w", cfg.OTLP, err)
	}
	return tracingTo(sdk.WithBatcher(exporter), cfg), nil
}

// collectorCAs returns an empty pool if the file is unusable. That stops the
// export, but not the proxy.
func collectorCAs(cfg Config) *x509.CertPool {
	pool := x509.NewCertPool()
	pem, err := os.ReadFile(cfg.OTLPCAFile)
	if err == nil && !pool.AppendCertsFromPEM(pem) {
		err = errors.New("the file has no PEM certificate")
	}
	if err != nil {
		cfg.Log.Error("spans are not exported, because the collector's CA is unusable; "+
			"fix proxy.otlpCAFile or its Secret, and restart the agent", "error", err)
	}
	return pool
}

func tracingTo(processor sdk.TracerProviderOption, cfg Config) *tracing {
	provider := sdk.NewTracerProvider(processor,
		sdk.WithSampler(sdk.ParentBased(sdk.TraceIDRatioBased(cfg.TracePercent/100))),
		sdk.WithResource(resource.NewSchemaless(attribute.String("service.name", "causeway-l7-proxy"),
			attribute.String("service.version", cfg.Version))))
	return &tracing{provider, provider.Tracer("causeway/lb/l7"), cfg.Table}
}

func (t *tracing) close() {
	ctx, cancel := context.WithTimeout(context.Background(), flushTimeout)
	defer cancel()
	t.provider.Shutdown(ctx)
}

// span records a request as a child of the client's span. If the client sent
// none and the request is sampled, it returns the new trace as a traceparent.
func (t *tracing) span(r *exchange.Record, failure outcome.Failure) (started []byte) {
	if r.Protocol == exchange.TCP {
		return nil
	}

	client := parent(r.TraceParent)
	ctx := trace.ContextWithRemoteSpanContext(context.Background(), client)
	name := string(r.Method)
	if r.Protocol == exchange.GRPC {
		name = strings.TrimPrefix(path(r.Path), "/")
	}

	_, span := t.tracer.Start(ctx, name, trace.WithTimestamp(r.Began), trace.WithSpanKind(trace.SpanKindServer))
	if span.IsRecording() {
		span.SetAttributes(attributes(r)...)
		if t.table != nil { // The proxy learns these after it has made the resource.
			self := t.table.Self()
			span.SetAttributes(attribute.String("k8s.cluster.name", self.Cluster),
				attribute.String("k8s.node.name", self.Node))
		}
		if failure != "" {
			span.SetAttributes(attribute.String("error.type", string(failure)))
			span.SetStatus(otelcodes.Error, r.Local)
		}
	}

	span.End(trace.WithTimestamp(r.Began.Add(r.Took)))
	if own := span.SpanContext(); own.IsSampled() && !client.IsValid() {
		return fmt.Appendf(nil, "00-%s-%s-01", own.TraceID(), own.SpanID())
	}
	return nil
}

// attributes returns a span's attributes, named by OpenTelemetry's semantic
// conventions.
func attributes(r *exchange.Record) []attribute.KeyValue {
	key := r.Port.Key()
	scheme := "http"
	if terminatesTLS(r.Client) {
		scheme = "https"
	}

	list := []attribute.KeyValue{
		attribute.String("http.request.method", string(r.Method)), attribute.String("url.path", path(r.Path)),
		attribute.String("url.scheme", scheme),
		attribute.Int("http.response.status_code", r.Status),
		attribute.String("client.address", r.Client.Address.Addr().String()),
		attribute.String("causeway.service", key.Service.String()), attribute.String("causeway.port", key.Port),
		attribute.Int("http.request.resend_count", r.Retries),
	}
	server := url.URL{Host: host(r.Host)}
	list = append(list, attribute.String("server.address", server.Hostname()))
	if port, err := strconv.Atoi(server.Port()); err == nil {
		list = append(list, attribute.Int("server.port", port))
	}

	if pod := r.Client.Pod; pod.Endpoint != "" {
		list = append(list, attribute.String("causeway.client.pod", pod.Endpoint))
		if pod.Workload != "" {
			list = append(list, attribute.String("causeway.client.workload", pod.Workload))
		}
	}

	if r.Protocol == exchange.GRPC {
		service, method, _ := strings.Cut(strings.TrimPrefix(path(r.Path), "/"), "/")
		list = append(list, attribute.String("rpc.system", "grpc"), attribute.String("rpc.service", service),
			attribute.String("rpc.method", method), attribute.Int("rpc.grpc.status_code", r.GRPC))
	}
	if r.Endpoint != nil {
		list = append(list, attribute.String("network.peer.address", r.Endpoint.Address().Addr().String()),
			attribute.Int("network.peer.port", int(r.Endpoint.Address().Port())),
			attribute.String("causeway.cluster", r.Endpoint.Target().Cluster))
	}
	if route, _ := routeOf(r); route != nil {
		list = append(list, attribute.String("causeway.route", label(route.route)),
			attribute.String("causeway.rule", route.rule))
	}
	if r.Local != "" {
		list = append(list, attribute.String("causeway.local", r.Local))
	}
	return list
}

// parent parses a traceparent. It returns the zero SpanContext if the header is
// invalid.
func parent(header []byte) trace.SpanContext {
	id, sampled := traceID(header)
	if id == nil {
		return trace.SpanContext{}
	}

	var cfg trace.SpanContextConfig
	if _, err := hex.Decode(cfg.TraceID[:], id); err != nil {
		return trace.SpanContext{}
	}
	if _, err := hex.Decode(cfg.SpanID[:], header[36:52]); err != nil {
		return trace.SpanContext{}
	}

	cfg.Remote = true
	if sampled {
		cfg.TraceFlags = trace.FlagsSampled
	}
	return trace.NewSpanContext(cfg)
}
