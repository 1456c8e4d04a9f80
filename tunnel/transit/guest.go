package transit

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"causeway/tunnel/transit/internal/wire"
)

// ErrRejected means that a transit node does not know a key. A new key takes a
// moment to reach all of them.
var ErrRejected = wire.ErrRejected

const (
	// guestAttempts is how often each address is tried, because a load balancer
	// may still send connections to a dead transit node.
	guestAttempts = 3
	// The limits of Check over UDP and over TCP, which needs three round trips,
	// and its time between datagrams.
	checkTimeout    = 3 * time.Second
	checkTCPTimeout = 8 * time.Second
	helloInterval   = 250 * time.Millisecond
)

// DialGuest opens a stream to the peering API of the cluster that exposes
// endpoint (host:port). key is that of one of its Guests.
func DialGuest(ctx context.Context, endpoint string, key []byte) (net.Conn, error) {
	return openGuest(ctx, endpoint, key, guestRequest)
}

// DialGuest is the function of the same name, through the proxy if that covers
// the endpoint.
func (p *Proxy) DialGuest(ctx context.Context, endpoint string, key []byte) (net.Conn, error) {
	if !p.Covers(endpoint) {
		return DialGuest(ctx, endpoint, key)
	}
	conn, err := p.Dial(ctx, endpoint)
	if err != nil {
		return nil, err
	}
	secure, _, err := wire.Open(ctx, conn, wire.GuestKey(key), guestRequest)
	if err != nil {
		return nil, fmt.Errorf("transit endpoint %s, through the proxy %s: %w", endpoint, p.URL, err)
	}
	return secure, nil
}

var guestRequest = wire.Request{Purpose: wire.ForStream, Service: string(PeeringAPI)}

func openGuest(ctx context.Context, endpoint string, key []byte, request wire.Request) (net.Conn, error) {
	addresses, err := Resolve(ctx, endpoint)
	if err != nil {
		return nil, err
	}
	var attempts []netip.AddrPort
	for range guestAttempts {
		attempts = append(attempts, addresses...)
	}
	conn, err := DialFirst(ctx, attempts, func(ctx context.Context, address netip.AddrPort) (net.Conn, error) {
		return open(ctx, address, wire.GuestKey(key), request)
	})
	if err != nil {
		return nil, fmt.Errorf("transit endpoint %s: %w", endpoint, err)
	}
	return conn, nil
}

func open(ctx context.Context, address netip.AddrPort, key wire.Key, request wire.Request) (net.Conn, error) {
	conn, err := wire.NewDialer().DialContext(ctx, "tcp", address.String())
	if err != nil {
		return nil, err
	}
	secure, _, err := wire.Open(ctx, conn, key, request)
	if err != nil {
		return nil, err
	}
	return secure, nil
}

// DialFirst dials candidates with a head start for each, and returns the first
// connection. Of several errors it prefers one that a server sent.
func DialFirst[C any](
	ctx context.Context, candidates []C, dial func(context.Context, C) (net.Conn, error),
) (net.Conn, error) {
	return wire.DialFirst(ctx, 0, candidates, dial)
}

// Resolve returns all addresses of an endpoint (host:port).
func Resolve(ctx context.Context, endpoint string) ([]netip.AddrPort, error) {
	host, service, err := net.SplitHostPort(endpoint)
	if err != nil {
		return nil, err
	}
	port, err := net.DefaultResolver.LookupPort(ctx, "tcp", service)
	if err != nil {
		return nil, err
	}
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return nil, err
	}
	addresses := make([]netip.AddrPort, len(ips))
	for i, ip := range ips {
		addresses[i] = netip.AddrPortFrom(ip.Unmap(), uint16(port))
	}
	return addresses, nil
}

// Check tests whether an endpoint accepts a guest's key over TCP and over UDP.
// It takes at most 8 s. Over UDP, a rejected key looks like a blocked port.
func Check(ctx context.Context, endpoint string, key []byte) (tcpErr, udpErr error) {
	ctx, cancel := context.WithTimeout(ctx, checkTCPTimeout)
	defer cancel()
	var udp sync.WaitGroup
	udp.Go(func() { udpErr = checkUDP(ctx, endpoint, wire.GuestKey(key)) })
	conn, tcpErr := openGuest(ctx, endpoint, key, wire.Request{Purpose: wire.ForCheck})
	if tcpErr == nil {
		conn.Close()
	}
	udp.Wait()
	return tcpErr, udpErr
}

func checkUDP(ctx context.Context, endpoint string, key wire.Key) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	addresses, err := Resolve(ctx, endpoint)
	if err != nil {
		return err
	}
	var attempts []netip.AddrPort
	for range guestAttempts {
		attempts = append(attempts, addresses...)
	}
	conn, err := DialFirst(ctx, attempts, func(ctx context.Context, address netip.AddrPort) (net.Conn, error) {
		conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(address))
		if err != nil {
			return nil, err
		}
		defer context.AfterFunc(ctx, func() { conn.Close() })()
		if err := sendHello(conn, key); err != nil {
			conn.Close()
			return nil, err
		}
		return conn, nil
	})
	if errors.Is(err, net.ErrClosed) {
		return fmt.Errorf("transit endpoint %s: no response over UDP", endpoint)
	}
	if err != nil {
		return fmt.Errorf("transit endpoint %s: %w", endpoint, err)
	}
	conn.Close()
	return nil
}

// sendHello repeats a hello until it is welcomed or the socket fails.
func sendHello(conn *net.UDPConn, key wire.Key) error {
	hello := wire.NewHello(key, 0, wire.Greeting{})
	buf := make([]byte, wire.HandshakeSize+1)
	for {
		if _, err := conn.Write(hello[:]); err != nil {
			return err
		}
		if err := conn.SetReadDeadline(time.Now().Add(helloInterval)); err != nil {
			return err
		}
		n, err := conn.Read(buf)
		if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
		if welcome, ok := wire.AsHandshake(buf[:n]); ok && welcome.Verify(key, hello) {
			return nil
		}
	}
}
