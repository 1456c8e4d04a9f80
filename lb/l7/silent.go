package l7

import (
	"errors"
	"os"
	"time"

	"causeway/lb/l7/balance"
	"causeway/lb/l7/exchange"
)

// serveSilent serves a client that has said nothing: with a backend at the other end
// it is seen who speaks first.
//
// Pools of HTTP clients keep connections that they have not used yet, and a rollout
// must not end those. So a backend that ends before either side has spoken is replaced.
// Whether it was leaving can't be told then, as that news takes another way. It can at
// the next such end: if the first is still in service, this is what the service does
// with silent clients, and the client gets the end.
func (p *proxy) serveSilent(client *exchange.Client) rest {
	var hungUp *balance.Endpoint
	for {
		client.Conn.SetReadDeadline(time.Time{})
		server, err := p.connect(client)
		if err != nil {
			// Trying took time. A request that has come meanwhile deserves an answer.
			if p.speaksWithin(client, exchange.Pause) == nil {
				return p.serveSpeaker(client, nil)
			}
			p.refuse(client, err)
			return ended
		}
		clientErr, serverErr := p.firstWord(client, server)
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
		switch err := p.speaksWithin(client, serverFirstWait); {
		case err == nil:
			return p.serveSpeaker(client, nil)
		case !stillOpen(err):
			return ended
		}
	}
}

// firstWord waits until client or server says something or ends.
func (p *proxy) firstWord(client *exchange.Client, s *server) (clientErr, serverErr error) {
	longAgo := time.Unix(1, 0)
	waited := make(chan struct{})
	go func() {
		defer close(waited)
		s.said, serverErr = firstBytes(s.conn)
		client.Conn.SetReadDeadline(longAgo)
	}()
	clientErr = p.readMore(client)
	s.conn.SetReadDeadline(longAgo)
	<-waited
	s.conn.SetReadDeadline(time.Time{})
	client.Conn.SetReadDeadline(time.Time{})
	return clientErr, serverErr
}

// speaksWithin reads what a client says, if it does so in time.
func (p *proxy) speaksWithin(client *exchange.Client, wait time.Duration) error {
	setDeadline(client.Conn, wait)
	defer client.Conn.SetReadDeadline(time.Time{})
	return p.readMore(client)
}

// stillOpen tells whether a connection is, after reading it has returned err.
func stillOpen(err error) bool { return err == nil || errors.Is(err, os.ErrDeadlineExceeded) }

// inService tells whether a backend is neither terminating nor gone.
func inService(e *balance.Endpoint) bool {
	select {
	case <-e.Removed():
		return false
	default:
		return !e.Target().Terminating
	}
}
