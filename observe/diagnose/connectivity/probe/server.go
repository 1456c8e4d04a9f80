// Package probe runs in the pods of "clustermesh connectivity test": a server
// that says who it is and what it received, and a client that checks the
// responses. It knows nothing of Kubernetes or the agent.
//
// This package is not a stable API.
package probe

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/netip"
	"time"

	"golang.org/x/sync/errgroup"
)

// The server's ports. All three serve HTTP, and Port also UDP. The test's
// policies restrict only IngressPort and EgressPort.
const (
	Port        = 8080
	IngressPort = 8081
	EgressPort  = 8082
)

const (
	// magic starts every datagram, so that two servers never answer each other.
	magic = "causeway-probe"
	// minDatagram exceeds the size of a response, which rules out amplification.
	minDatagram = 400
	// uploadSize fills many segments even with jumbo frames.
	uploadSize = 256 << 10
)

// response describes the server and the request that it received.
type response struct {
	Server  string     `json:"server"`
	Source  netip.Addr `json:"source"`
	Bytes   int64      `json:"bytes"`
	Proxied bool       `json:"proxied,omitempty"`
}

// Serve responds under the given name until ctx ends, and closes the sockets.
func Serve(ctx context.Context, name string, udp net.PacketConn, tcp ...net.Listener) error {
	server := &http.Server{ReadTimeout: time.Minute, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		n, _ := io.Copy(io.Discard, io.LimitReader(r.Body, uploadSize)) // the client checks n
		_ = json.NewEncoder(w).Encode(response{name, addressOf(r.RemoteAddr), n, r.Header.Get("X-Forwarded-For") != ""})
	})}
	tasks, running := errgroup.WithContext(ctx)
	context.AfterFunc(running, func() {
		_ = server.Close()
		_ = udp.Close()
	})
	for _, l := range tcp {
		tasks.Go(func() error { return server.Serve(l) })
	}
	tasks.Go(func() error { return serveUDP(udp, name) })
	if err := tasks.Wait(); ctx.Err() == nil {
		return err
	}
	return nil
}

// ListenAndServe serves on the standard ports.
func ListenAndServe(ctx context.Context, name string) error {
	udp, err := net.ListenUDP("udp", &net.UDPAddr{Port: Port})
	if err != nil {
		return err
	}
	defer udp.Close()
	var tcp []net.Listener
	// The readiness probe uses Port, so that opens last.
	for _, port := range []int{IngressPort, EgressPort, Port} {
		l, err := net.ListenTCP("tcp", &net.TCPAddr{Port: port})
		if err != nil {
			return err
		}
		defer l.Close()
		tcp = append(tcp, l)
	}
	return Serve(ctx, name, udp, tcp...)
}

func serveUDP(conn net.PacketConn, name string) error {
	buf := make([]byte, 1<<16)
	for {
		n, from, err := conn.ReadFrom(buf)
		if err != nil {
			return err
		}
		if n >= minDatagram && bytes.HasPrefix(buf, []byte(magic)) {
			text, _ := json.Marshal(response{Server: name, Source: addressOf(from.String()), Bytes: int64(n)})
			_, _ = conn.WriteTo(text, from) // the client retries
		}
	}
}

func addressOf(hostPort string) netip.Addr {
	address, _ := netip.ParseAddrPort(hostPort)
	return address.Addr().Unmap()
}
