package l7

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/transport"
)

// server is an open connection to a backend, for one client.
type server struct {
	conn     net.Conn
	endpoint *balance.Endpoint
	preread  []byte // bytes already read from it
	route    any    // for the record
	attempt  balance.Attempt
}

// startServer begins an attempt on a backend.
func startServer(e *balance.Endpoint, query *balance.Query) *server {
	s := &server{endpoint: e}
	s.attempt.Start(e, query)
	return s
}

// abandon closes an unused backend connection.
func (s *server) abandon() {
	if s != nil {
		s.conn.Close()
		s.attempt.End(balance.Neutral)
	}
}

// connect connects to a backend of the client's port, and tries others on
// failure. The caller must end its attempt.
func (p *proxy) connect(client *exchange.Client) (*server, error) {
	port := client.Port
	port.Arrived()
	query := client.Query(nil)
	var failed error
	var redial exchange.Redial
	for {
		endpoint, err := redial.Pick(port, &query)
		if err != nil {
			return nil, cmp.Or(failed, err)
		}
		s := startServer(endpoint, &query)
		s.conn, err = p.env.Dial(p.ctx, endpoint, client.Who())
		if err == nil {
			return s, nil
		}
		s.attempt.End(balance.OutcomeOf(err))

		// No backend has seen a byte, so trying the next one is not a retry.
		failed = err
		redial.Failed(endpoint, err)
		query.Tried = append(query.Tried, endpoint)
		if p.ctx.Err() != nil || errors.Is(err, exchange.ErrOverflow) {
			return nil, err
		}
	}
}

// encrypt starts TLS on a new backend connection, or abandons it.
func (p *proxy) encrypt(s *server, cfg *tls.Config) error {
	ctx, cancel := context.WithTimeout(p.ctx, exchange.HandshakeTimeout(s.endpoint))
	defer cancel()
	conn := transport.Client(s.conn.(*net.TCPConn), cfg)
	s.conn = conn
	err := conn.HandshakeContext(ctx)
	if err != nil {
		s.abandon()
	}
	return err
}

// refuse resets a client for which there is no backend.
func (p *proxy) refuse(client *exchange.Client, err error) {
	why := "no backend"
	if err == balance.ErrForbidden {
		why = err.Error()
	} else if errors.Is(err, exchange.ErrOverflow) {
		why = overShare
	}

	p.observer.Begin(client.Port, exchange.TCP)
	p.observer.End(&exchange.Record{
		Protocol: exchange.TCP, Client: client, Port: client.Port, GRPC: -1, Began: time.Now(),
		Local: why,
	})
	p.cfg.Log.Debug("reset a connection because no backend was reachable",
		"port", client.Port.Key(), "client", client.Address, "error", err)
	if err == balance.ErrForbidden && len(client.Read) > 0 && client.Read[0] == tlsHandshake {
		client.Conn.Write(unrecognizedName)
		return
	}
	reset(client.Conn)
}

// forwardTCP forwards opaque TCP in both directions until both have ended. If s is
// nil, it connects to a backend first.
func (p *proxy) forwardTCP(client *exchange.Client, s *server) {
	if !p.admitUnrouted(client) {
		s.abandon()
		p.rejectRestricted(client, notHTTP)
		return
	}

	if s == nil {
		var err error
		if s, err = p.connect(client); err != nil {
			p.refuse(client, err)
			return
		}
	}
	defer s.conn.Close()
	p.conns.track(s.conn, nil) // so that it is aborted with the clients' connections
	defer p.conns.untrack(s.conn)
	if p.ctx.Err() != nil {
		s.attempt.End(balance.Neutral)
		return
	}

	record := exchange.Record{
		Protocol: exchange.TCP, Client: client, Port: client.Port, Endpoint: s.endpoint, GRPC: -1,
		Began: time.Now(), Route: s.route,
	}
	p.observer.Begin(client.Port, exchange.TCP)
	p.observer.Forwarding(&record)
	s.attempt.Responded(balance.Success, false)

	done := make(chan struct{})
	go func() {
		defer close(done)
		record.In = p.copyTo(s.conn, client.Conn, client.Read)
	}()
	record.Out = p.copyTo(client.Conn, s.conn, s.preread)
	<-done
	record.Took = time.Since(record.Began)
	s.attempt.End(balance.Success)
	p.observer.End(&record)
}

// copyTo writes before, copies one direction, and forwards its EOF. On an error
// it resets both sides, so that neither waits forever.
func (p *proxy) copyTo(to, from net.Conn, before []byte) int64 {
	first, err := to.Write(before)
	var rest int64
	if err == nil {
		rest, err = p.copyStream(to, from)
	}

	half, ok := to.(interface{ CloseWrite() error })
	if err == nil && ok {
		err = half.CloseWrite()
	}
	if err != nil || !ok {
		reset(to)
		reset(from)
	}
	return int64(first) + rest
}

// copyStream copies until EOF. Between TCP sockets the kernel splices the data,
// through a pipe that even an idle connection keeps. Without files for one, it
// uses a buffer.
func (p *proxy) copyStream(to, from net.Conn) (int64, error) {
	select {
	case p.conns.pipes <- struct{}{}:
		defer func() { <-p.conns.pipes }()
		return io.Copy(to, from)
	default:
		return io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, make([]byte, 16<<10))
	}
}
