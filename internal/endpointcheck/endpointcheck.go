// Package endpointcheck has the DNS, TCP and TLS checks of another cluster's
// endpoint. connect and troubleshoot share them, and so name the same causes.
package endpointcheck

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"time"
)

// Result is the result of a check: Detail, or else Err and its likely Cause, which
// is empty without evidence.
type Result struct {
	Detail, Cause string
	Err           error
	Took          time.Duration
}

// ErrNoResponse matches the error of a check that timed out.
var ErrNoResponse = errors.New("no response")

type timeoutError struct {
	err   error
	after time.Duration
}

func (e timeoutError) Error() string   { return fmt.Sprintf("%v within %s", ErrNoResponse, e.after) }
func (e timeoutError) Unwrap() []error { return []error{ErrNoResponse, e.err} }

// Connect checks that open, which returns the detail, connects within timeout.
func Connect(ctx context.Context, timeout time.Duration, open func(context.Context) (string, error)) Result {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	began := time.Now()
	detail, err := open(ctx)
	took := time.Since(began)
	if errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, context.DeadlineExceeded) {
		err = timeoutError{err, min(took, timeout).Round(100 * time.Millisecond)}
	}
	return Result{Detail: detail, Cause: Cause(err), Err: err, Took: took}
}

// Resolve checks that a host name resolves.
func Resolve(ctx context.Context, timeout time.Duration, host string) (addresses []string, r Result) {
	r = Connect(ctx, timeout, func(ctx context.Context) (_ string, err error) {
		addresses, err = net.DefaultResolver.LookupHost(ctx, host)
		return strings.Join(addresses, ", "), err
	})
	return addresses, r
}

// TLS checks the handshake on conn, and closes conn if it fails.
func TLS(ctx context.Context, timeout time.Duration, conn net.Conn, config *tls.Config) (secured *tls.Conn, r Result) {
	r = Connect(ctx, timeout, func(ctx context.Context) (_ string, err error) {
		var server tls.ConnectionState
		if secured, server, err = Handshake(ctx, conn, config); err != nil {
			return "", err
		}
		return fmt.Sprintf("%s, valid until %s", tls.VersionName(server.Version),
			server.PeerCertificates[0].NotAfter.UTC().Format(time.DateOnly)), nil
	})
	switch {
	case r.Err == nil:
		return secured, r
	case errors.Is(r.Err, ErrNoResponse):
		r.Cause = "the port is open, but the server hangs, or the path drops large packets (path MTU) or many packets"
	case errors.As(r.Err, new(*net.OpError)), errors.Is(r.Err, io.EOF), errors.Is(r.Err, io.ErrUnexpectedEOF):
		r.Cause = cmp.Or(r.Cause, Cause(syscall.ECONNRESET))
	}
	conn.Close()
	return nil, r
}

// Handshake runs a TLS handshake to authenticate the server. A server that
// requires a client certificate, when there is none yet, rejects the client
// after presenting its own. With TLS 1.3 the client's handshake is complete by
// then. With TLS 1.2 it fails, and that error is ignored.
func Handshake(
	ctx context.Context, conn net.Conn, config *tls.Config,
) (secured *tls.Conn, server tls.ConnectionState, err error) {
	config = config.Clone()
	verify := config.VerifyConnection
	wanted := false
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if verify != nil {
			if err := verify(state); err != nil {
				return err
			}
		}
		server = state
		return nil
	}
	if config.GetClientCertificate == nil && len(config.Certificates) == 0 {
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			wanted = true
			return &tls.Certificate{}, nil
		}
	}
	secured = tls.Client(conn, config)
	err = secured.HandshakeContext(ctx)
	if wanted && server.Version == tls.VersionTLS12 && ctx.Err() == nil {
		err = nil
	}
	return secured, server, err
}

// Cause returns the likely cause of a failure to connect and its fix, or "".
func Cause(err error) string {
	var invalid x509.CertificateInvalidError
	switch {
	case errors.As(err, new(*net.DNSError)):
		return "the name does not resolve on this node, or DNS is unreachable: " +
			"check /etc/resolv.conf, or use an IP address"
	case errors.Is(err, syscall.ECONNREFUSED):
		return "the port is reachable but nothing is listening: the server is stopped, or uses another address or port"
	case errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		return "this node has no route to that address, or the machine is down"
	case errors.Is(err, ErrNoResponse):
		return "a firewall or security group drops the packets, or the machine is down: " +
			"allow this TCP port between the clusters' nodes"
	case errors.Is(err, syscall.ECONNRESET):
		return "the server or a middlebox closed the connection: check the server's log"
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return "the server's certificate has expired, or a clock is wrong: " +
			"renew it in that cluster, or compare the clocks with date and synchronize them with NTP"
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return "the server's certificate is not signed by the cluster's CA: another cluster has that address now " +
			"(run clustermesh connect again), the server uses the wrong certificate, " +
			"the connection is intercepted, or the cluster has a new CA and must be reconnected"
	case errors.As(err, new(x509.HostnameError)):
		return "the server's certificate does not cover this name or address: add it to the certificate, " +
			"or use another in peering.storeEndpoints"
	case errors.As(err, new(tls.RecordHeaderError)):
		return "the server does not speak TLS: check the port"
	}
	return ""
}
