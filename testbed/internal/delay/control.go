package delay

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"time"
)

// callTimeout bounds one request on the control socket.
const callTimeout = 20 * time.Second

// Each connection to the control socket carries one request and its response.
type (
	request struct {
		Configure bool
		Links     []Link
	}
	response struct {
		Error    string
		Ports    map[string]int
		Counters map[string]Counters
	}
)

// Serve runs a delay line in the process's network namespace, controlled through
// a Unix socket, until ctx ends or forwarding fails. The process must then exit,
// which removes the TAP interfaces.
func Serve(ctx context.Context, socket string) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	listener, err := new(net.ListenConfig).Listen(ctx, "unix", socket)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { listener.Close() })
	prioritizeSession()
	s := server{taps: map[string]*tap{}, fail: fail}
	for {
		conn, err := listener.Accept()
		if err != nil {
			fail(err)
			return context.Cause(ctx)
		}
		s.handle(conn)
	}
}

type server struct {
	taps map[string]*tap // by bridge
	fail func(error)
}

func (s *server) handle(conn net.Conn) {
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(callTimeout))
	var req request
	err := json.NewDecoder(conn).Decode(&req)
	if err == nil && req.Configure {
		err = s.configure(req.Links)
	}
	resp := response{Ports: map[string]int{}, Counters: map[string]Counters{}}
	if err != nil {
		resp.Error = err.Error()
	}
	for bridge, t := range s.taps {
		resp.Ports[bridge] = t.index
		t.addCounters(resp.Counters)
	}
	_ = json.NewEncoder(conn).Encode(resp) // the client reports a failure
}

func (s *server) configure(links []Link) error {
	byBridge := map[string][]Link{}
	for _, l := range links {
		byBridge[l.Bridge] = append(byBridge[l.Bridge], l)
		if s.taps[l.Bridge] != nil {
			continue
		}
		t, err := openTAP(l.Bridge)
		if err != nil {
			return err
		}
		s.taps[l.Bridge] = t
		go func() { s.fail(t.forward()) }()
	}
	for bridge, t := range s.taps {
		t.configure(byBridge[bridge])
	}
	return nil
}

// Configure replaces a delay line's links. Of several with the same path, the
// last one applies. It returns, by bridge, the index of the interface to which
// the links' frames must be redirected.
func Configure(ctx context.Context, socket string, links []Link) (ports map[string]int, err error) {
	resp, err := call(ctx, socket, request{Configure: true, Links: links})
	return resp.Ports, err
}

// ReadCounters returns a delay line's counters by link name.
func ReadCounters(ctx context.Context, socket string) (map[string]Counters, error) {
	resp, err := call(ctx, socket, request{})
	return resp.Counters, err
}

func call(ctx context.Context, socket string, req request) (resp response, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if err != nil {
		return resp, fmt.Errorf("connecting to the delay line: %w", err)
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })
	defer stop()
	if err = json.NewEncoder(conn).Encode(req); err == nil {
		err = json.NewDecoder(conn).Decode(&resp)
	}
	if err == nil && resp.Error != "" {
		err = errors.New(resp.Error)
	}
	if err != nil {
		return resp, fmt.Errorf("calling the delay line: %w", err)
	}
	return resp, nil
}
