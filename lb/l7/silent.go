package l7

import (
	"errors"
	"os"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
)

// serveSilent serves a client that has sent nothing, by connecting to a backend
// to see which side speaks first.
//
// HTTP client pools hold unused connections, which a rollout must not close. So a
// backend that closes before either side has spoken is replaced. Whether it was
// terminating is not known yet, because that update arrives separately. It is known
// at the next such close: if the first backend is still in service, the service
// closes silent connections by design, and the close is forwarded to the client.
func (p *proxy) serveSilent(client *exchange.Client) connState {
	var lastClosed *balance.Endpoint
	for {
		client.Conn.SetReadDeadline(time.Time{})
		server, err := p.connect(client)
		if err != nil {
			// Connecting took time. A request that arrived meanwhile should get
			// a response.
			if readMoreWithin(client, exchange.Pause) == nil {
				return p.serveDetected(client, nil)
			}
			p.refuse(client, err)
			return ended
		}

		clientErr, serverErr := awaitFirstBytes(client, server)
		switch clientSent := len(client.Read) > 0; {
		case len(server.preread) > 0, !stillOpen(clientErr):
			p.forwardTCP(client, server)
			return ended
		case clientSent && stillOpen(serverErr):
			return p.serveDetected(client, server)
		case clientSent:
			server.abandon()
			return p.serveDetected(client, nil)
		case lastClosed != nil && inService(lastClosed):
			p.forwardTCP(client, server)
			return ended
		}
		server.abandon()
		lastClosed = server.endpoint
		switch err := readMoreWithin(client, serverFirstWait); {
		case err == nil:
			return p.serveDetected(client, nil)
		case !stillOpen(err):
			return ended
		}
	}
}

// awaitFirstBytes waits until the client or the server sends data or closes.
func awaitFirstBytes(client *exchange.Client, s *server) (clientErr, serverErr error) {
	longAgo := time.Unix(1, 0)
	waited := make(chan struct{})
	go func() {
		defer close(waited)
		s.preread, serverErr = firstBytes(s.conn)
		client.Conn.SetReadDeadline(longAgo)
	}()
	clientErr = readMore(client)
	s.conn.SetReadDeadline(longAgo)
	<-waited
	s.conn.SetReadDeadline(time.Time{})
	client.Conn.SetReadDeadline(time.Time{})
	return clientErr, serverErr
}

// readMoreWithin reads the client's next bytes, with a timeout.
func readMoreWithin(client *exchange.Client, wait time.Duration) error {
	setDeadline(client.Conn, wait)
	defer client.Conn.SetReadDeadline(time.Time{})
	return readMore(client)
}

// stillOpen reports whether a connection is open after a read returned err.
func stillOpen(err error) bool { return err == nil || errors.Is(err, os.ErrDeadlineExceeded) }

// inService reports whether a backend is neither terminating nor gone.
func inService(e *balance.Endpoint) bool {
	select {
	case <-e.Removed():
		return false
	default:
		return !e.Target().Terminating
	}
}
