package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// Both proxies terminate TLS, allow only GET /small, and forward it over TLS to an
// origin whose certificate they verify. The origin speaks the client's version
// of HTTP.

const (
	tlsOrigin = "127.0.0.11:18443"
	// maxInspectRatio is our CPU time per request, relative to haproxy's.
	maxInspectRatio = 1.1
	// proxyTimerSlack is what "clustermesh proxy" sets for itself.
	proxyTimerSlack = 500 * time.Microsecond
	pairFile        = "pair.pem"
)

func benchInspection(ctx context.Context, o options) error {
	dir, err := os.MkdirTemp("", "causeway-l7bench.")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	self, errSelf := os.Executable()
	chain, key, err := certificate()
	if err = errors.Join(err, errSelf, writeInspectionState(dir, chain, key),
		os.WriteFile(filepath.Join(dir, pairFile), []byte(chain+key), 0o600),
		os.WriteFile(filepath.Join(dir, haproxyFile), []byte(haproxyInspection(dir)), 0o600)); err != nil {
		return err
	}
	origin, err := child(ctx, "-role", "tls-origin", "-target", dir)
	if err == nil {
		err = origin.Start()
	}
	if err != nil {
		return err
	}
	defer func() {
		_ = origin.Process.Kill()
		_ = origin.Wait()
	}() // It may have ended by itself.
	// Children inherit it.
	if err := errors.Join(listening(ctx, tlsOrigin), unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(proxyTimerSlack), 0, 0, 0)); err != nil {
		return err
	}
	proxies, stop, err := launch(ctx, dir, []command{
		{proxy{name: "haproxy", http1: haproxyHTTP1}, []string{"haproxy", "-q", "-db", "-f", filepath.Join(dir, haproxyFile)}},
		{proxy{name: "ours", http1: inspectingAddress.String()}, []string{self, "-role", "inspecting-proxy", "-target", dir}},
	})
	defer stop()
	if err != nil {
		return err
	}
	o.routes = 1
	site := sites(o.routes)
	regressed, err := measureLoads(ctx, o, proxies, []load{
		{"Inspected HTTP/1.1", fmt.Sprintf("%d connections", o.conns), "http1-client", "/small", byHTTP1, opener(site.http1).probe, costGate(0.88, maxInspectRatio)},
		{"Inspected HTTP/2", fmt.Sprintf("%d connections with %d streams each", grpcConns, grpcStreams), "http2-client", "/small", byHTTP1, opener(site.http2).probe, costGate(0.41, maxInspectRatio)},
	})
	return errors.Join(regressed, err)
}

func haproxyInspection(dir string) string {
	pair := filepath.Join(dir, pairFile)
	server := fmt.Sprintf("server origin %s ssl verify required ca-file %s sni str(%s) alpn", tlsOrigin, pair, hostOf(0))
	return fmt.Sprintf(haproxyDefaults+`frontend inspection
  bind %s ssl crt %s alpn h2,http/1.1
  http-request deny unless { method GET } { path /small }
  use_backend http2 if { ssl_fc_alpn h2 }
  default_backend http1
backend http1
  %s http/1.1
backend http2
  %[3]s h2
`, haproxyHTTP1, pair, server)
}

func serveTLSOrigin(dir string) error {
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, pairFile), filepath.Join(dir, pairFile))
	if err != nil {
		return err
	}
	l, err := tls.Listen("tcp", tlsOrigin, &tls.Config{Certificates: []tls.Certificate{pair}, NextProtos: []string{"h2", "http/1.1"}})
	for err == nil {
		var c net.Conn
		if c, err = l.Accept(); err == nil {
			go serveTLS(c.(*tls.Conn))
		}
	}
	return err
}

// serveTLS ends when the proxy closes the connection, which is not an error.
func serveTLS(c *tls.Conn) {
	defer c.Close()
	switch {
	case c.Handshake() != nil:
	case c.ConnectionState().NegotiatedProtocol == "h2":
		_ = serveGRPC(c)
	default:
		_ = serveHTTP1(c)
	}
}
