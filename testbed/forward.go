package testbed

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"causeway/testbed/internal/host"
)

// forwardFile is the descriptor of the inherited listener: the first after stderr.
const forwardFile = 3

// acceptRetry is the delay after a failed accept.
const acceptRetry = 100 * time.Millisecond

// Forward proxies connections from the listener inherited as file descriptor 3
// to an address in another network namespace, until ctx is canceled.
func Forward(ctx context.Context, netns, to string) error {
	ln, err := inheritedListener()
	if err != nil {
		return err
	}
	return forward(ctx, ln, func(ctx context.Context) (net.Conn, error) { return dialIn(ctx, netns, "tcp", to) })
}

// inheritedListener returns the listener that the test-bed passed to this process.
func inheritedListener() (net.Listener, error) {
	f := os.NewFile(forwardFile, "listener")
	defer f.Close()
	ln, err := net.FileListener(f)
	if err != nil {
		return nil, fmt.Errorf("file descriptor %d is not a listener: %w; this command is for the test-bed's internal use", forwardFile, err)
	}
	return ln, nil
}

// forward proxies each accepted connection through dial. It returns once ctx has
// ended and all connections are closed.
func forward(ctx context.Context, ln net.Listener, dial func(context.Context) (net.Conn, error)) error {
	defer context.AfterFunc(ctx, func() { ln.Close() })()
	var all sync.WaitGroup
	defer all.Wait()
	for {
		in, err := ln.Accept()
		if ctx.Err() != nil {
			if err == nil {
				in.Close()
			}
			return nil
		}
		if errors.Is(err, net.ErrClosed) {
			return err
		}
		if err != nil { // too many open files: wait for existing connections to close
			fmt.Fprintln(os.Stderr, err)
			select {
			case <-ctx.Done():
			case <-time.After(acceptRetry):
			}
			continue
		}
		all.Go(func() {
			defer in.Close()
			out, err := dial(ctx)
			if err != nil {
				fmt.Fprintln(os.Stderr, err)
				return
			}
			defer out.Close()
			defer context.AfterFunc(ctx, func() { in.Close(); out.Close() })()
			join(in, out)
		})
	}
}

// join copies in both directions until both reach EOF. It supports half-close.
func join(a, b net.Conn) {
	var both sync.WaitGroup
	for _, way := range [2][2]net.Conn{{a, b}, {b, a}} {
		both.Go(func() {
			if _, err := io.Copy(way[1], way[0]); err != nil {
				a.Close()
				b.Close()
				return
			}
			if w, ok := way[1].(interface{ CloseWrite() error }); ok {
				_ = w.CloseWrite()
			}
		})
	}
	both.Wait()
}

// startForward starts the process that exposes a cluster's API server on the
// host's 127.0.0.1. It reuses any previous port.
func (cr *controlPlaneRunner) startForward(ctx context.Context, s *State, c *ClusterState) error {
	cgroup := s.cgroup(cgroupPart(c.Name, partForward))
	if err := host.MakeCgroup(cgroup); err != nil {
		return err
	}
	ln, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(netip.AddrPortFrom(loopback, c.Kubernetes.Port)))
	if err != nil {
		return fmt.Errorf("forwarding to the API server of cluster %s: %w", c.Name, err)
	}
	defer ln.Close()
	f, err := ln.File()
	if err != nil {
		return err
	}
	defer f.Close()
	p, err := spawn(spec{
		argv: []string{
			cr.binary(), "testbed", "forward", cr.kvstoreNS(c.Name),
			netip.AddrPortFrom(c.KVStore.Address, apiServerPort).String(),
		},
		env: cr.environ(""), cgroup: cgroup, log: cr.kube().partLog(c.Name, partForward), files: []*os.File{f},
	})
	if err != nil {
		return err
	}
	c.Kubernetes.Port = ln.Addr().(*net.TCPAddr).AddrPort().Port()
	err = cr.store.update(ctx, func(s *State) error {
		stored, err := s.cluster(c.Name)
		if err == nil {
			stored.Kubernetes.Port = c.Kubernetes.Port
		}
		return err
	})
	if err != nil {
		return err
	}
	return cr.recordPart(ctx, c.Name, partForward, p)
}
