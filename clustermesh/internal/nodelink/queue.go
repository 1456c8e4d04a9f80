package nodelink

import (
	"net"
	"sync"
)

// Queue is a listener for connections that were accepted elsewhere.
type Queue struct {
	address net.Addr
	conns   chan net.Conn
	closed  chan struct{}
	closing sync.Once
}

// NewQueue returns a Queue that reports address as its own.
func NewQueue(address net.Addr) *Queue {
	return &Queue{address: address, conns: make(chan net.Conn), closed: make(chan struct{})}
}

func (q *Queue) push(conn net.Conn) {
	select {
	case q.conns <- conn:
	case <-q.closed:
		conn.Close()
	}
}

func (q *Queue) Addr() net.Addr { return q.address }

func (q *Queue) Close() error {
	q.closing.Do(func() { close(q.closed) })
	return nil
}

func (q *Queue) Accept() (net.Conn, error) {
	select {
	case conn := <-q.conns:
		return conn, nil
	case <-q.closed:
		return nil, net.ErrClosed
	}
}
