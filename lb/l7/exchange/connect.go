package exchange

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/transport"
	"causeway/lb/l7/state"
)

// ErrHandshake means that the TLS handshake with a backend has failed. Its text
// is the reason of the resulting response.
var ErrHandshake = errors.New("backend TLS failed")

// RenegotiationFailed is the reason of a request during which a backend's repeated
// TLS handshake failed.
const RenegotiationFailed = "TLS renegotiation failed"

// ErrOverflow means that a limit leaves no backend connection for a request.
var ErrOverflow = errors.New("overflow")

// HandshakeTimeout limits a TLS handshake with e. The handshake takes up to three
// round trips, and a retransmission as many.
func HandshakeTimeout(e *balance.Endpoint) time.Duration { return 10*time.Second + 6*e.RTT() }

// handshakeLogInterval keeps a misconfigured route from flooding the log.
const handshakeLogInterval = 10 * time.Second

// handshakeLogged is when a failure was last logged, in Unix nanoseconds.
var handshakeLogged atomic.Int64

// Connect is Dial, followed by a TLS handshake unless cfg is nil. A failed
// handshake does not count against the backend, which may serve other routes well.
func (env *Env) Connect(
	ctx context.Context, e *balance.Endpoint, pod state.Client, cfg *tls.Config,
) (net.Conn, error) {
	if conn := takeOffer(e, cfg); conn != nil {
		return conn, nil
	}

	conn, err := env.Dial(ctx, e, pod)
	if err != nil || cfg == nil {
		return conn, err
	}

	secure, err := handshake(ctx, conn, cfg, HandshakeTimeout(e))
	if err == nil {
		return secure, nil
	}

	conn.Close()
	e.SetTLSError(err)
	now := time.Now().UnixNano()
	last := handshakeLogged.Load()
	if ctx.Err() == nil && now-last > int64(handshakeLogInterval) && handshakeLogged.CompareAndSwap(last, now) {
		env.Log.Warn("the TLS handshake with a backend failed; check its certificate and the BackendTLSPolicy",
			"port", e.Port().Key().String(), "backend", e.Address(), "serverName", cfg.ServerName, "error", err)
	}
	return nil, handshakeError(err)
}

func handshake(
	ctx context.Context, conn net.Conn, cfg *tls.Config, timeout time.Duration,
) (net.Conn, error) {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return nil, fmt.Errorf("%T is not a TCP connection", conn)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	secure := transport.Client(tcp, cfg)
	return secure, secure.HandshakeContext(ctx)
}

// GreetingError classifies the failure of a new HTTP/2 connection before its
// SETTINGS. With TLS 1.3 that is how a server rejects the client's certificate.
func GreetingError(err error, cfg *tls.Config) error {
	if cfg == nil {
		return err
	}
	return handshakeError(err)
}

func handshakeError(err error) error {
	return balance.Excuse(fmt.Errorf("%w: %w", ErrHandshake, err))
}
