package server

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"

	"causeway/internal/wait"
	"causeway/lb/globaldns"
)

// These loops replace dns.Server, which starts a goroutine for every datagram, and
// rejects malformed ones before a handler could apply the rate limit.

const (
	// udpReaders also bounds the CPUs that a flood can take from the node.
	udpReaders = 2
	// maxQuerySize is the size of the largest query that is read, in bytes.
	maxQuerySize = 4096
	// tcpTimeout limits the wait for a query together with its response, and
	// tcpLifetime is when a connection gets no further query.
	tcpTimeout  = 5 * time.Second
	tcpLifetime = time.Minute
)

// reportDestinations makes the socket report each query's destination, so that a
// wildcard listener responds from that address. One family's option is enough.
func reportDestinations(conn *net.UDPConn) error {
	err6 := ipv6.NewPacketConn(conn).SetControlMessage(ipv6.FlagDst, true)
	if err4 := ipv4.NewPacketConn(conn).SetControlMessage(ipv4.FlagDst, true); err4 != nil && err6 != nil {
		return fmt.Errorf("enable IP_PKTINFO: %w", err4)
	}
	return nil
}

func (s *server) serveUDP(ctx context.Context, conn *net.UDPConn) error {
	buffer := make([]byte, maxQuerySize)
	for {
		n, session, err := dns.ReadFromSessionUDP(conn, buffer)
		if err != nil {
			if !wait.Sleep(ctx, retryDelay) {
				return nil
			}
			continue
		}
		if !isQuery(buffer[:n]) {
			continue
		}
		how := overUDP
		client := networkOf(session.RemoteAddr().(*net.UDPAddr).AddrPort().Addr())
		switch s.limiter.admit(client, s.data.rateLimit.Load(), time.Now()) {
		case drop:
			s.count(func(c *globaldns.Status) { c.Dropped++ })
			continue
		case truncate:
			s.count(func(c *globaldns.Status) { c.Truncated++ })
			how = redirectToTCP
		}
		if response, err := s.respond(buffer[:n], how); err == nil {
			_, _ = dns.WriteToSessionUDP(conn, response, session) // The client retries.
		}
	}
}

// serveTCP answers a connection's queries in order (RFC 7766). There is no rate
// limit, because the handshake has proved the client's address.
func (s *server) serveTCP(conn net.Conn, limit *connectionLimit) {
	client := networkOf(conn.RemoteAddr().(*net.TCPAddr).AddrPort().Addr())
	if !limit.acquire(client) {
		s.count(func(c *globaldns.Status) { c.Rejected++ })
		return
	}
	defer limit.release(client)
	for opened := time.Now(); time.Since(opened) < tcpLifetime; {
		var size uint16
		if conn.SetDeadline(time.Now().Add(tcpTimeout)) != nil ||
			binary.Read(conn, binary.BigEndian, &size) != nil || size > maxQuerySize {
			return
		}
		query := make([]byte, size)
		if _, err := io.ReadFull(conn, query); err != nil || !isQuery(query) {
			return
		}
		response, err := s.respond(query, overTCP)
		if err != nil {
			return
		}
		length := binary.BigEndian.AppendUint16(nil, uint16(len(response)))
		if _, err := conn.Write(append(length, response...)); err != nil {
			return
		}
	}
}
