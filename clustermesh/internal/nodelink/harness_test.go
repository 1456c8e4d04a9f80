package nodelink

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"causeway/identity"
	"causeway/identity/pki"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

var dialer = Dialer{Now: time.Now, Dial: func(ctx context.Context, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}}

// testServer is a peering port with gRPC's health service in place of the API.
type testServer struct {
	t        *testing.T
	endpoint string
	// pin is that of a client that knows only the cluster's CA.
	pin Pin
}

func startServer(t *testing.T) *testServer {
	ca, err := pki.NewAuthority("west", time.Now())
	must(t, err)
	name := ServerName("west")
	pair, err := ca.Issue(pki.Request{User: name, Server: true, Hosts: []string{name}}, time.Now())
	must(t, err)
	cert, err := pair.TLS()
	must(t, err)
	cert.Certificate = append(cert.Certificate[:1:1], ca.Cert.Raw)
	apiTLS := func(*tls.ClientHelloInfo) (*tls.Config, error) {
		return &tls.Config{Certificates: []tls.Certificate{cert}, NextProtos: []string{"h2"}}, nil
	}
	s := &Server{
		Auth:          &Authenticator{Self: identity.NodeName{Cluster: "west", Node: "node1"}},
		RegisterFront: func(g grpc.ServiceRegistrar) { grpc_health_v1.RegisterHealthServer(g, health.NewServer()) },
		RegisterNode:  func(grpc.ServiceRegistrar) {},
		Log:           slog.New(slog.DiscardHandler),
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	ended := make(chan error, 1)
	go func() { ended <- s.Serve(t.Context(), listener, apiTLS) }()
	t.Cleanup(func() { must(t, <-ended) })
	return &testServer{t, listener.Addr().String(), Pin{Cluster: "west", CA: ca.Fingerprint()}}
}

// connection opens a TCP connection.
func (s *testServer) connection() net.Conn {
	conn, err := dialer.Dial(s.t.Context(), s.endpoint)
	must(s.t, err)
	s.t.Cleanup(func() { conn.Close() })
	return conn
}

// secured opens a TLS connection without a client certificate.
func (s *testServer) secured() *tls.Conn {
	conn, err := dialer.DialTLS(s.t.Context(), s.pin, s.endpoint)
	must(s.t, err)
	s.t.Cleanup(func() { conn.Close() })
	return conn
}

func checkHealth(ctx context.Context, conn *Conn) error {
	_, err := grpc_health_v1.NewHealthClient(conn.GRPC).Check(ctx, &grpc_health_v1.HealthCheckRequest{})
	return err
}
