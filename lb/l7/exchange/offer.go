package exchange

import (
	"crypto/tls"
	"net"
	"sync/atomic"
	"time"

	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/transport"
)

// offerTime is below the time for which servers keep a connection that has not
// sent a request.
const offerTime = 4 * time.Second

type offer struct {
	cfg  *tls.Config
	conn net.Conn
}

func offerOf(e *balance.Endpoint) *atomic.Pointer[offer] {
	return e.Keep(balance.KeepOffer, func() any { return new(atomic.Pointer[offer]) }).(*atomic.Pointer[offer])
}

// Offer hands an established connection to the next [Env.Connect] for e and cfg.
// It is closed if none takes it in time, or when withdraw is called.
func Offer(e *balance.Endpoint, cfg *tls.Config, conn net.Conn) (withdraw func()) {
	slot := offerOf(e)
	o := &offer{cfg, conn}
	slot.Store(o)
	expire := func() {
		if slot.CompareAndSwap(o, nil) {
			conn.Close()
		}
	}
	timer := time.AfterFunc(offerTime, expire)
	return func() {
		timer.Stop()
		expire()
	}
}

// takeOffer returns the offered connection, unless the server has closed it.
func takeOffer(e *balance.Endpoint, cfg *tls.Config) net.Conn {
	slot := offerOf(e)
	o := slot.Load()
	if o == nil || o.cfg != cfg || !slot.CompareAndSwap(o, nil) {
		return nil
	}

	socket := transport.SocketOf(o.conn)
	open := false
	// Control fails only if the connection is closed.
	_ = socket.Raw.Control(func(fd uintptr) {
		err := socket.Peek(fd)
		open = err == nil || err == transport.ErrAgain
	})
	if !open {
		o.conn.Close()
		return nil
	}
	return o.conn
}
