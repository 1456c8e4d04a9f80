package observe

import (
	"context"
	"encoding/pem"
	"io"
	"log"
	"log/slog"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/grpc"
)

func TestSpansReachACollectorWithAPrivateCA(t *testing.T) {
	handler := grpc.NewServer()
	fake := &fakeCollector{names: make(chan string, 10)}
	collector.RegisterTraceServiceServer(handler, fake)
	server := httptest.NewUnstartedServer(handler)
	server.EnableHTTP2 = true
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()

	var logged strings.Builder
	cfg := Config{
		OTLP: server.URL, OTLPCAFile: filepath.Join(t.TempDir(), "ca.crt"), TracePercent: 100,
		Log: slog.New(slog.NewTextHandler(&logged, nil)),
	}
	observer(t, cfg) // A missing file does not stop the proxy.
	if !strings.Contains(logged.String(), "ca.crt") {
		t.Errorf("the log does not name the missing file: %q", logged.String())
	}

	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	if err := os.WriteFile(cfg.OTLPCAFile, ca, 0o600); err != nil {
		t.Fatal(err)
	}
	o := observer(t, cfg)
	o.observe(request(o, table(), nil))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := o.tracing.provider.ForceFlush(ctx); err != nil || len(fake.names) != 1 {
		t.Errorf("%d spans arrived: %v", len(fake.names), err)
	}
}
