package workloads

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/spiffe/go-spiffe/v2/proto/spiffe/workload"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/peer"

	"causeway/agent/internal/sds"
	"causeway/internal/problem"
	"causeway/internal/wait"
)

// Limits on the resources that one pod can consume.
const (
	maxConnectionsPerPod = 32
	// Envoy opens a stream for each secret, and lists all its extensions in the
	// first request.
	maxStreamsPerConnection = 32
	maxRequestBytes         = 128 << 10
)

const listenRetry = 5 * time.Second

// serve keeps trying, because a busy port must not stop the agent.
func (s *Server) serve(ctx context.Context, address netip.AddrPort) {
	for ctx.Err() == nil {
		err := s.serveOnce(ctx, address)
		if ctx.Err() == nil {
			s.problems.set("listen "+address.String(), problem.New(problem.WorkloadIdentity,
				"cannot serve the SPIFFE Workload API: %v", err).
				Advise("free the port or set workloadIdentity.port"))
			wait.Sleep(ctx, listenRetry)
		}
	}
}

func (s *Server) serveOnce(ctx context.Context, address netip.AddrPort) error {
	l, err := net.Listen("tcp", address.String())
	if err != nil {
		return err
	}
	s.problems.clear("listen " + address.String())
	server := s.newGRPCServer(s.onlyPodsThatAsk(address.Port())...)
	defer server.Stop()
	defer context.AfterFunc(ctx, server.Stop)()
	return server.Serve(podListener{l, s.callers})
}

// newGRPCServer returns a server for any listener whose connections are podConns.
func (s *Server) newGRPCServer(options ...grpc.ServerOption) *grpc.Server {
	server := grpc.NewServer(append(options,
		grpc.ConnectionTimeout(5*time.Second), grpc.MaxConcurrentStreams(maxStreamsPerConnection),
		grpc.MaxRecvMsgSize(maxRequestBytes), grpc.MaxHeaderListSize(8<<10), grpc.WaitForHandlers(true),
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: time.Minute}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{
			MinTime: 10 * time.Second, PermitWithoutStream: true,
		}),
	)...)
	workload.RegisterSpiffeWorkloadAPIServer(server, &service{s: s})
	sds.Register(server, s.certs.sdsUpdate, s.cfg.Log)
	return server
}

// podListener accepts connections only from this node's pods.
//
// The source IP identifies the caller for two reasons. The datapath drops a
// pod's packets that have another source. And the node routes responses for that
// IP only to the pod's interface, so a sender elsewhere cannot complete the
// handshake or read a key. Neither holds in chained mode, which has no TCP endpoint.
type podListener struct {
	net.Listener
	callers *podRegistry
}

func (l podListener) Accept() (net.Conn, error) {
	for {
		raw, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		p := l.callers.at(raw.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap())
		if !l.callers.admitCaller(p) {
			raw.Close()
			continue
		}
		// The connection must not outlive the pod, whose IP will be reused.
		stop := context.AfterFunc(p.ctx, func() {
			_ = raw.(*net.TCPConn).SetLinger(0) // Discard unsent data.
			raw.Close()
		})
		return &podConn{Conn: raw, pod: p, release: sync.OnceFunc(func() {
			stop()
			l.callers.disconnected(p)
		})}, nil
	}
}

type podConn struct {
	net.Conn
	pod     *pod
	release func()
}

func (c *podConn) Close() error {
	c.release()
	return c.Conn.Close()
}

// podAddr carries the pod to handlers through gRPC's peer.
type podAddr struct {
	net.Addr
	pod *pod
}

func (c *podConn) RemoteAddr() net.Addr { return podAddr{c.Conn.RemoteAddr(), c.pod} }

func callerOf(ctx context.Context) *pod {
	from, _ := peer.FromContext(ctx)
	return from.Addr.(podAddr).pod
}

// overTCP reports whether the caller uses the TCP endpoint, and not a Unix socket.
func overTCP(ctx context.Context) bool {
	from, _ := peer.FromContext(ctx)
	return from.Addr.Network() == "tcp"
}
