package l7

import (
	"errors"
	"os"
	"time"

	"causeway/lb/l7/balance"
	"causeway/lb/l7/exchange"
)

// serveSilent serves a client that has sent nothing, by connecting to a backend
// to see which side speaks first.
//
// HTTP client pools hold unused connections, which a rollout must not close. So a
// backend that closes before either side has spoken is replaced. Whether it was
// terminating is not known yet, because that update arrives separately. It is known
// at the next such close: if the first backend is still in service, the service
// closes silent connections by design, and the close is forwarded to the client.
func (p *proxy) serveSilent(client *exchange.Client) rest {
	var hungUp *balance.Endpoint
	for {
		client.Conn.SetReadDeadline(time.Time{})
		server, err := p.connect(client)
		if err != nil {
			// Connecting took time. A request that arrived meanwhile should get
			// a response.
			if speaksWithin(client, exchange.Pause) == nil {
				return p.serveSpeaker(client, nil)
			}
			p.refuse(client, err)
			return ended
		}
		clientErr, serverErr := firstWord(client, server)
		switch spoke := len(client.Read) > 0; {
		case len(server.said) > 0, !stillOpen(clientErr):
			p.passOn(client, server)
			return ended
		case spoke && stillOpen(serverErr):
			return p.serveSpeaker(client, server)
		case spoke:
			server.abandon()
			return p.serveSpeaker(client, nil)
		case hungUp != nil && inService(hungUp):
			p.passOn(client, server)
			return ended
		}
		server.abandon()
		hungUp = server.endpoint
		switch err := speaksWithin(client, serverFirstWait); {
		case err == nil:
			return p.serveSpeaker(client, nil)
		case !stillOpen(err):
			return ended
		}
	}
}

// firstWord waits until the client or the server sends data or closes.
func firstWord(client *exchange.Client, s *server) (clientErr, serverErr error) {
	longAgo := time.Unix(1, 0)
	waited := make(chan struct{})
	go func() {
		defer close(waited)
		s.said, serverErr = firstBytes(s.conn)
		client.Conn.SetReadDeadline(longAgo)
	}()
	clientErr = readMore(client)
	s.conn.SetReadDeadline(longAgo)
	<-waited
	s.conn.SetReadDeadline(time.Time{})
	client.Conn.SetReadDeadline(time.Time{})
	return clientErr, serverErr
}

// speaksWithin reads the client's next bytes, with a timeout.
func speaksWithin(client *exchange.Client, wait time.Duration) error {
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
