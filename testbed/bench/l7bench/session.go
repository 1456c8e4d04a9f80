package main

import (
	"net"
	"sync"
	"time"
)

// starter begins a measurement when all of a client's connections are ready, so
// that it does not include TLS handshakes.
type starter struct {
	ready sync.WaitGroup
	// start notes the proxy's CPU time once, and returns when the measurement ends.
	start func() time.Time
	cpu   int64
}

func newStarter(conns, pid int, length time.Duration) *starter {
	s := new(starter)
	s.ready.Add(conns)
	s.start = sync.OnceValue(func() time.Time {
		s.ready.Wait()
		s.cpu, _ = cpu(pid) // If the proxy has ended, the requests fail.
		return time.Now().Add(length)
	})
	return s
}

// session sends requests on one connection until the time is over, and at least one.
type session func(until time.Time) ([]time.Duration, error)

// opener connects to a proxy and returns the connection's session.
type opener func(target, path string) (net.Conn, session, error)

// keptAlive runs sessions on conns connections, after one warm-up on each.
func keptAlive(open opener, target, path string, conns, pid int, length time.Duration) error {
	s := newStarter(conns, pid, length)
	return together(target+path, conns, &s.cpu, func() ([]time.Duration, error) {
		c, run, err := open(target, path)
		if err == nil {
			defer c.Close()
			_, err = run(time.Now())
		}
		s.ready.Done()
		if err != nil {
			return nil, err
		}
		until := s.start()
		if err := c.SetDeadline(until.Add(drainTimeout)); err != nil {
			return nil, err
		}
		return run(until)
	})
}

// probe runs the shortest session on a connection of its own.
func (open opener) probe(target, path string) error {
	c, run, err := open(target, path)
	if err != nil {
		return err
	}
	defer c.Close()
	_, err = run(time.Now())
	return err
}
