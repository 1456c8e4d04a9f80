package flowexport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	collectorpb "go.opentelemetry.io/proto/otlp/collector/logs/v1"
	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	logspb "go.opentelemetry.io/proto/otlp/logs/v1"
	resourcepb "go.opentelemetry.io/proto/otlp/resource/v1"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"causeway/internal/publicca"
	"causeway/observe/flow"
)

// OTLP is agent.FlowOTLPConfig.
type OTLP struct {
	Endpoint    string
	Insecure    bool
	CAFile      string
	CertFile    string
	KeyFile     string
	HeadersFile string
}

func (o OTLP) check() error {
	if o == (OTLP{}) {
		return nil
	}
	host, port, err := net.SplitHostPort(o.Endpoint)
	if n, _ := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || port != strconv.Itoa(int(n)) || host == "" ||
		strings.ContainsAny(host, "/@ ") {
		// The value is not shown, since a URL may hold a password.
		return errors.New("endpoint: want HOST:PORT, such as collector.example.com:4317")
	}
	switch {
	case o.Insecure && o.CAFile+o.CertFile+o.KeyFile != "":
		return errors.New("insecure disables TLS, so it cannot be combined with caFile, certFile or keyFile")
	case (o.CertFile == "") != (o.KeyFile == ""):
		return errors.New("certFile and keyFile must be set together")
	}
	return nil
}

// exportTimeout is the default of OpenTelemetry's exporters.
const exportTimeout = 10 * time.Second

type otlpWriter struct {
	cfg      OTLP
	resource *resourcepb.Resource
	conn     *grpc.ClientConn // nil until the first write, and after a failure
}

func newOTLPWriter(cfg Config) *otlpWriter {
	var a attributes
	a.text("service.name", "causeway-agent")
	a.text("service.version", cfg.Version)
	a.text("k8s.cluster.name", cfg.Cluster)
	a.text("k8s.node.name", cfg.Node)
	return &otlpWriter{cfg: cfg.OTLP, resource: &resourcepb.Resource{Attributes: a}}
}

func (w *otlpWriter) close() {
	if w.conn != nil {
		_ = w.conn.Close() // It fails only if it is closed already.
		w.conn = nil
	}
}

func (w *otlpWriter) write(ctx context.Context, batch []*flow.Record) (written, rejected int, err error) {
	headers, err := readHeaders(w.cfg.HeadersFile)
	if err != nil {
		return 0, 0, err
	}
	if err := w.connect(); err != nil {
		return 0, 0, err
	}
	logs := &logspb.ScopeLogs{Scope: &commonpb.InstrumentationScope{Name: "causeway/flow"}}
	now := time.Now()
	for _, r := range batch {
		logs.LogRecords = append(logs.LogRecords, logRecord(r, now))
	}
	ctx, cancel := context.WithTimeout(metadata.NewOutgoingContext(ctx, headers), exportTimeout)
	defer cancel()
	response, err := collectorpb.NewLogsServiceClient(w.conn).Export(ctx, &collectorpb.ExportLogsServiceRequest{
		ResourceLogs: []*logspb.ResourceLogs{{Resource: w.resource, ScopeLogs: []*logspb.ScopeLogs{logs}}},
	})
	if err != nil {
		s := status.Convert(err)
		if !retryable(s) {
			rejected = len(batch)
		}
		if rejected == 0 || s.Code() == codes.Unauthenticated || s.Code() == codes.PermissionDenied {
			w.close() // The next connection reads the certificates again.
		}
		err = fmt.Errorf("%s: %s", s.Code(), redact(s.Message(), headers))
		if info := retryInfo(s); info != nil {
			err = throttledError{err, info.GetRetryDelay().AsDuration()}
		}
		return 0, rejected, err
	}
	if partial := response.GetPartialSuccess(); partial.GetRejectedLogRecords() > 0 {
		rejected = int(min(partial.GetRejectedLogRecords(), int64(len(batch))))
		err = fmt.Errorf("the collector rejected %d records: %s", rejected, redact(partial.GetErrorMessage(), headers))
	}
	return len(batch) - rejected, rejected, err
}

// retryable follows the table in the OTLP specification.
func retryable(s *status.Status) bool {
	switch s.Code() {
	case codes.Canceled, codes.DeadlineExceeded, codes.Aborted, codes.OutOfRange, codes.Unavailable, codes.DataLoss:
		return true
	case codes.ResourceExhausted:
		return retryInfo(s) != nil
	}
	return false
}

func retryInfo(s *status.Status) *errdetails.RetryInfo {
	for _, detail := range s.Details() {
		if info, ok := detail.(*errdetails.RetryInfo); ok {
			return info
		}
	}
	return nil
}

// Changed certificates thus apply after a connection has failed, and changed headers to the
// next batch.
func (w *otlpWriter) connect() (err error) {
	if w.conn != nil {
		return nil
	}
	transport := insecure.NewCredentials()
	if !w.cfg.Insecure {
		config, err := w.cfg.tls()
		if err != nil {
			return err
		}
		transport = credentials.NewTLS(config)
	}
	w.conn, err = grpc.NewClient("passthrough:///"+w.cfg.Endpoint, grpc.WithTransportCredentials(transport))
	return err
}

func (o OTLP) tls() (*tls.Config, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if o.CAFile != "" {
		pem, err := os.ReadFile(o.CAFile)
		if err != nil {
			return nil, fmt.Errorf("reading the CA: %w", err)
		}
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("%s has no PEM certificate", o.CAFile)
		}
	} else {
		config.RootCAs = publicca.Pool()
	}
	if o.CertFile != "" {
		certificate, err := tls.LoadX509KeyPair(o.CertFile, o.KeyFile)
		if err != nil {
			return nil, fmt.Errorf("reading the client certificate: %w", err)
		}
		config.Certificates = []tls.Certificate{certificate}
	}
	return config, nil
}

var headerLine = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`^([-_.0-9A-Za-z]+):[ \t]*([ -~]+)$`)
})

// readHeaders runs for every batch, so a rotated token needs no restart.
func readHeaders(path string) (metadata.MD, error) {
	headers := metadata.MD{}
	if path == "" {
		return headers, nil
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("reading the headers: %w", err)
	}
	for i, line := range strings.Split(string(text), "\n") {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		match := headerLine().FindStringSubmatch(line)
		if match == nil {
			return nil, fmt.Errorf("%s, line %d: want NAME: VALUE in ASCII", path, i+1)
		}
		headers.Append(match[1], match[2])
	}
	return headers, nil
}

// redact makes a collector's message safe for logs and terminals. It may quote
// a header's value, or the token in it.
func redact(message string, headers metadata.MD) string {
	for _, values := range headers {
		for _, value := range values {
			message = strings.ReplaceAll(message, value[strings.LastIndexByte(value, ' ')+1:], "REDACTED")
		}
	}
	return fmt.Sprintf("%.300q", message)
}
