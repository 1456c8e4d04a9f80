package flowexport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	collectorpb "go.opentelemetry.io/proto/otlp/collector/logs/v1"
	logspb "go.opentelemetry.io/proto/otlp/logs/v1"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"causeway/identity/pki"
	"causeway/internal/dev/testenv/port"
)

// receiver is an OTLP logs server.
type receiver struct {
	collectorpb.UnimplementedLogsServiceServer
	logs chan *logspb.LogRecord
	// check may delay or reject a request.
	check func(context.Context) error
}

func (r *receiver) Export(
	ctx context.Context, request *collectorpb.ExportLogsServiceRequest,
) (*collectorpb.ExportLogsServiceResponse, error) {
	if err := r.check(ctx); err != nil {
		return nil, err
	}
	for _, l := range request.ResourceLogs[0].ScopeLogs[0].LogRecords {
		r.logs <- l
	}
	return &collectorpb.ExportLogsServiceResponse{}, nil
}

func receive(t *testing.T, address string, check func(context.Context) error, options ...grpc.ServerOption) *receiver {
	t.Helper()
	l, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(options...)
	r := &receiver{logs: make(chan *logspb.LogRecord, 2*queueLength), check: check}
	collectorpb.RegisterLogsServiceServer(server, r)
	go server.Serve(l)
	t.Cleanup(server.Stop)
	return r
}

func accept(context.Context) error { return nil }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func write(t *testing.T, path string, data []byte) {
	t.Helper()
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestOTLPWithMutualTLSAndAToken(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca := must(pki.NewAuthority("test", time.Now()))
	roots := x509.NewCertPool()
	roots.AddCert(ca.Cert)
	pair := must(ca.Issue(pki.Request{User: "test", Server: true, Hosts: []string{"127.0.0.1"}}, time.Now()))
	cfg := OTLP{
		Endpoint: port.Reserve(t), CAFile: filepath.Join(dir, "ca"), CertFile: filepath.Join(dir, "cert"),
		KeyFile:     filepath.Join(dir, "key"),
		HeadersFile: filepath.Join(dir, "headers"),
	}
	r := receive(t, cfg.Endpoint, func(ctx context.Context) error {
		if got := metadata.ValueFromIncomingContext(ctx, "authorization")[0]; got != "Bearer right" {
			return status.Errorf(codes.Unauthenticated, "unknown token %s", strings.TrimPrefix(got, "Bearer "))
		}
		return nil
	}, grpc.Creds(credentials.NewTLS(&tls.Config{
		Certificates: []tls.Certificate{must(pair.TLS())}, ClientCAs: roots, ClientAuth: tls.RequireAndVerifyClientCert,
	})))
	if err := pki.WriteFiles(cfg.CertFile, cfg.KeyFile, pair); err != nil {
		t.Fatal(err)
	}
	write(t, cfg.CAFile, must(pki.NewAuthority("other", time.Now())).CertPEM())
	write(t, cfg.HeadersFile, []byte("# comment\nhunter2\n"))
	e := start(t, Config{OTLP: cfg})
	e.send(1)
	// Each fault is fixed without a restart.
	for _, step := range []struct{ problem, file, fixed string }{
		{"line 2", cfg.HeadersFile, "Authorization: Bearer hunter2\n"},
		{"unknown authority", cfg.CAFile, string(ca.CertPEM())},
		{"Unauthenticated", cfg.HeadersFile, "Authorization: Bearer right\n"},
	} {
		e.waitProblem(t, step.problem)
		if strings.Contains(fmt.Sprint(e.Problems()), "hunter2") {
			t.Errorf("the problem shows the token: %s", e.Problems())
		}
		write(t, step.file+".new", []byte(step.fixed))
		if err := os.Rename(step.file+".new", step.file); err != nil {
			t.Fatal(err)
		}
	}
	e.send(1)
	e.stop()
	if e.rejected.Load() != 1 || len(r.logs) != 1 || len(e.Problems()) > 0 {
		t.Fatalf("%d rejected, %d received, problems %q", e.rejected.Load(), len(r.logs), e.Problems())
	}
	got := <-r.logs
	attributes := map[string]any{}
	for _, a := range got.Attributes {
		attributes[a.Key] = a.Value.GetStringValue()
		if a.Value.GetIntValue() != 0 {
			attributes[a.Key] = int(a.Value.GetIntValue())
		}
	}
	if hex.EncodeToString(got.TraceId) != traceID || got.Flags != 1 || got.EventName != "causeway.flow.request" {
		t.Errorf("the log record is %v", got)
	}
	for name, want := range map[string]any{
		"source.address": "10.0.0.1", "destination.port": 80, "network.transport": "tcp", "url.path": "/cart",
		"http.response.status_code":    200,
		"causeway.destination.cluster": "west", "causeway.destination.pod": "web\n\uFFFD", "causeway.bytes": 12,
	} {
		if attributes[name] != want {
			t.Errorf("%s is %q, want %q", name, attributes[name], want)
		}
	}
}

func TestOTLPNeedsTLSUnlessItIsInsecure(t *testing.T) {
	t.Parallel()
	address := port.Reserve(t)
	r := receive(t, address, accept)
	e := start(t, Config{OTLP: OTLP{Endpoint: address}})
	e.send(1)
	e.waitProblem(t, "handshake")
	e.stop()
	if len(r.logs) > 0 {
		t.Error("a record was sent without TLS")
	}
}

func TestOTLPWaitsForItsCollector(t *testing.T) {
	t.Parallel()
	address := port.Reserve(t)
	e := start(t, Config{OTLP: OTLP{Endpoint: address, Insecure: true}})
	e.send(10)
	e.waitProblem(t, "connection refused")
	r := receive(t, address, accept)
	e.waitExported(t, 10)
	if len(r.logs) != 10 || len(e.Problems()) > 0 {
		t.Errorf("%d records were received, problems %q", len(r.logs), e.Problems())
	}
}

func TestStalledCollectorLosesRecordsAndBlocksNothing(t *testing.T) {
	t.Parallel()
	address := port.Reserve(t)
	stalled := make(chan struct{})
	receive(t, address, func(ctx context.Context) error {
		close(stalled)
		<-ctx.Done()
		return ctx.Err()
	})
	e := start(t, Config{OTLP: OTLP{Endpoint: address, Insecure: true}})
	e.send(1)
	<-stalled
	e.send(queueLength + 100)
	e.waitProblem(t, "(100 records lost")
	e.flushTime = time.Millisecond
	e.stop()
}

func TestOTLPWaitsAsLongAsTheCollectorAsks(t *testing.T) {
	t.Parallel()
	const delay = 5 * minBackoff
	address := port.Reserve(t)
	requests := make(chan time.Time, 2)
	receive(t, address, func(context.Context) error {
		requests <- time.Now()
		if len(requests) > 1 {
			return nil
		}
		info := &errdetails.RetryInfo{RetryDelay: durationpb.New(delay)}
		return must(status.New(codes.ResourceExhausted, "slow down").WithDetails(info)).Err()
	})
	e := start(t, Config{OTLP: OTLP{Endpoint: address, Insecure: true}})
	e.send(1)
	e.waitExported(t, 1)
	if first, second := <-requests, <-requests; second.Sub(first) < delay {
		t.Errorf("the retry came after %s, want at least %s", second.Sub(first), delay)
	}
}
