// Package connload opens new connections at a fixed rate, and tells a failed
// connect() from a request that failed later. It is the client of the tests on real
// nodes and of the comparison with ClusterMesh, so it imports nothing of the product.
package connload

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"syscall"
	"time"
)

const (
	// Timeout limits connect(), and then the request.
	Timeout = time.Second
	// ServerHeader is the response header in which a server names itself.
	ServerHeader = "X-Served-By"
)

// An Attempt is one connection with one HTTP request.
type Attempt struct {
	Began time.Time
	// Connect is how long connect() took, also if it failed.
	Connect   time.Duration
	Connected bool
	// Status is 0 without a response.
	Status int    `json:",omitempty"`
	Server string `json:",omitempty"`
	// Error is empty if the status is 200.
	Error string `json:",omitempty"`
}

// Try makes one attempt.
func Try(address netip.AddrPort) Attempt {
	a := Attempt{Began: time.Now()}
	conn, err := dial(address)
	a.Connect = time.Since(a.Began)
	if err != nil {
		// A refusal is ECONNREFUSED. A reset means that a backend had accepted the connection,
		// and died before this process could look at the socket.
		a.Connected = errors.Is(err, syscall.ECONNRESET)
		a.Error = reason(err)
		return a
	}
	defer conn.Close()
	a.Connected = true

	response, err := head(conn)
	if err != nil {
		a.Error = reason(err)
		return a
	}

	a.Status = response.StatusCode
	a.Server = response.Header.Get(ServerHeader)
	if a.Status != http.StatusOK {
		a.Error = response.Status
	}
	return a
}

func head(conn net.Conn) (*http.Response, error) {
	if err := conn.SetDeadline(time.Now().Add(Timeout)); err != nil {
		return nil, err
	}
	if _, err := fmt.Fprintf(conn, "HEAD / HTTP/1.1\r\nHost: %s\r\n\r\n", conn.RemoteAddr()); err != nil {
		return nil, err
	}
	return http.ReadResponse(bufio.NewReaderSize(conn, 256), &http.Request{Method: http.MethodHead})
}

// reason omits the addresses, so that equal failures have equal texts.
func reason(err error) string {
	if failed, ok := errors.AsType[*net.OpError](err); ok {
		return failed.Err.Error()
	}
	return err.Error()
}

// Run makes an attempt in each interval until ctx ends, and waits for the last ones.
// The loop is open, so an attempt that hangs does not hide the failures of later
// ones. Calls of report do not overlap.
func Run(ctx context.Context, address netip.AddrPort, interval time.Duration, report func(Attempt)) {
	var attempts sync.WaitGroup
	defer attempts.Wait()

	// Unlike a ticker, a schedule makes up for the time that this process was not running.
	var reporting sync.Mutex
	for next := time.Now(); ctx.Err() == nil; next = next.Add(interval) {
		time.Sleep(time.Until(next))
		attempts.Go(func() {
			a := Try(address)

			reporting.Lock()
			defer reporting.Unlock()
			report(a)
		})
	}
}
