package testbed

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"sync"
	"syscall"
	"time"

	"causeway/testbed/internal/traffic"
)

// ServedByHeader identifies the server in every response from [Serve].
const ServedByHeader = "X-Served-By"

// drainTime is the grace period for in-flight requests at shutdown.
const drainTime = 2 * time.Second

// Served is the body of a response from [Serve].
type Served struct {
	ServedBy string      `json:"servedBy"`
	Hostname string      `json:"hostname"`
	Address  string      `json:"address"` // destination address, after translation
	Client   string      `json:"client"`  // source address
	Method   string      `json:"method"`
	Path     string      `json:"path"`
	Host     string      `json:"host"`
	Headers  http.Header `json:"headers"`
}

// Serve serves HTTP/1.1, HTTP/2 with prior knowledge and gRPC on listen,
// responding with its name and details of the request. It also echoes UDP on
// the same port. It shuts down gracefully when ctx is canceled. ready, if set,
// is called with the bound address.
func Serve(ctx context.Context, name, listen string, ready func(net.Addr)) error {
	return serveAndDrain(ctx, name, listen, drainTime, ready)
}

func serveAndDrain(ctx context.Context, name, listen string, drainTime time.Duration, ready func(net.Addr)) error {
	ln, err := new(net.ListenConfig).Listen(ctx, "tcp", listen)
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("port %s is already in use: choose another with --listen, or stop the process that uses it (%w)", listen, err)
	}
	if err != nil {
		return fmt.Errorf("listening on %s: %w", listen, err)
	}
	packets, err := new(net.ListenConfig).ListenPacket(ctx, "udp", ln.Addr().String())
	if err != nil {
		return errors.Join(fmt.Errorf("listening on %s over UDP: %w", ln.Addr(), err), ln.Close())
	}
	var returning sync.WaitGroup
	returning.Go(func() { traffic.SendBack(packets) })
	defer returning.Wait()
	defer packets.Close()
	server := &http.Server{Handler: (&pod{name: name}).handler(), ReadHeaderTimeout: 10 * time.Second, Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	pendingConns := trackPendingConns(server)
	ended := make(chan error, 1)
	go func() { ended <- server.Serve(ln) }()
	if ready != nil {
		ready(ln.Addr())
	}
	select {
	case err := <-ended:
		return fmt.Errorf("serving on %s: %w", listen, err)
	case <-ctx.Done():
	}
	drain, cancel := context.WithTimeout(context.WithoutCancel(ctx), drainTime)
	defer cancel()
	waitWhile(drain, func() bool { return hasBacklog(ln.(*net.TCPListener)) })
	ln.Close()
	<-ended
	waitWhile(drain, pendingConns.left)
	err = server.Shutdown(drain)
	if err != nil {
		server.Close() // requests that take longer than drainTime
	}
	return err
}

// served describes a request as the server received it.
func (p *pod) served(r *http.Request) Served {
	hostname, _ := os.Hostname()
	served := Served{
		ServedBy: p.name, Hostname: hostname, Client: r.RemoteAddr,
		Method: r.Method, Path: r.URL.Path, Host: r.Host, Headers: r.Header,
	}
	if a, ok := r.Context().Value(http.LocalAddrContextKey).(net.Addr); ok {
		served.Address = a.String()
	}
	return served
}
