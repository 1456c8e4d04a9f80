package peering

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/peer"
)

// The node server handles the requests that only this node can answer: flows,
// its view of a peer, and the CA holder's calls. Flow streams last for hours,
// and every node may open one. They share the peering port, but after the TLS
// handshake an authorized connection moves to a second gRPC server with its own
// limits, so it cannot starve the peering API.
const (
	maxOwnFlowConnections  = 512
	maxPeerFlowConnections = 32 // for each peer
	maxFlowStreams         = 64 // for each connection

	// revokedWithin is how long the streams of a disconnected peer or a revoked
	// node may continue.
	revokedWithin = 200 * time.Millisecond
)

// flowServerName is the TLS server name that selects the node server.
func flowServerName(cluster string) string { return "flows." + serverName(cluster) }

// nodeDispatcher moves connections for the node server to it.
type nodeDispatcher struct {
	credentials.TransportCredentials
	node *nodeServer
}

func (d nodeDispatcher) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, auth, err := d.TransportCredentials.ServerHandshake(raw)
	info, ok := auth.(credentials.TLSInfo)
	if err != nil || !ok || !d.node.servedByNode(info.State.ServerName) || !d.node.admit(conn, info) {
		return conn, auth, err
	}
	if limited, ok := raw.(interface{ releaseSlot() }); ok {
		limited.releaseSlot()
	}
	return nil, nil, credentials.ErrConnDispatched
}

// connQueue is a listener for connections that were accepted elsewhere.
type connQueue struct {
	address net.Addr
	conns   chan net.Conn
	closed  chan struct{}
	closing sync.Once
}

func newConnQueue(address net.Addr) *connQueue {
	return &connQueue{address: address, conns: make(chan net.Conn), closed: make(chan struct{})}
}

func (q *connQueue) push(conn net.Conn) {
	select {
	case q.conns <- conn:
	case <-q.closed:
		conn.Close()
	}
}

func (q *connQueue) Addr() net.Addr { return q.address }

func (q *connQueue) Close() error {
	q.closing.Do(func() { close(q.closed) })
	return nil
}

func (q *connQueue) Accept() (net.Conn, error) {
	select {
	case conn := <-q.conns:
		return conn, nil
	case <-q.closed:
		return nil, net.ErrClosed
	}
}

// nodeServer serves the admitted connections.
type nodeServer struct {
	*Service
	grpc     *grpc.Server
	admitted *connQueue
	// proxied are the connections for the etcd proxy.
	proxied   *connQueue
	stopProxy context.CancelFunc
	running   sync.WaitGroup

	mu   sync.Mutex
	open map[string]int // connections by peer ("" is this cluster), or by proxy client
}

func (s *Service) startNodeServer(address net.Addr) *nodeServer {
	n := &nodeServer{Service: s, admitted: newConnQueue(address), open: map[string]int{}}
	n.grpc = grpc.NewServer(
		grpc.Creds(admittedCredentials{insecure.NewCredentials()}), grpc.ConnectionTimeout(firstRequest),
		grpc.WaitForHandlers(true),
		grpc.MaxRecvMsgSize(maxMessage), grpc.MaxSendMsgSize(maxMessage), grpc.MaxConcurrentStreams(maxFlowStreams),
		grpc.MaxHeaderListSize(8<<10),
		grpc.ReadBufferSize(flowBuffer), grpc.WriteBufferSize(flowBuffer),
		grpc.KeepaliveParams(keepalive.ServerParameters{
			MaxConnectionIdle: idleAfter, Time: 10 * time.Second, Timeout: 10 * time.Second,
		}),
	)
	RegisterFlowsServer(n.grpc, flowServer{Service: s})
	if s.Node != nil {
		RegisterPeeringServer(n.grpc, nodePeering{v: &server{Service: s}})
		RegisterLocalServer(n.grpc, s.agentMethods())
		RegisterEgressServer(n.grpc, egressServer{s: s})
	}
	n.running.Go(func() { _ = n.grpc.Serve(n.admitted) }) // Accept fails only after stop
	n.serveProxy(address)
	return n
}

func (n *nodeServer) stop() {
	n.admitted.Close()
	n.stopProxy()
	n.grpc.Stop()
	n.running.Wait()
}

// admit takes over a connection, unless it is unauthorized or beyond the limits.
func (n *nodeServer) admit(conn net.Conn, info credentials.TLSInfo) bool {
	if info.State.ServerName == proxyServerName(n.Self.Cluster) {
		return n.admitProxied(conn, &info.State)
	}
	caller, err := n.identify(&info.State)
	if err != nil || !n.count(caller.peer, 1) {
		return false
	}
	closed := make(chan struct{})
	admitted := &admittedConn{caller: caller, limitedConn: limitedConn{Conn: conn, release: sync.OnceFunc(func() {
		close(closed)
		n.count(caller.peer, -1)
	})}}
	n.admitted.push(admitted)
	if !caller.hasCAKey {
		go n.closeIfRevoked(admitted, closed, revokedWithin)
	}
	return true
}

func (n *nodeServer) count(peer string, change int) bool {
	limit := maxPeerFlowConnections
	if peer == "" {
		limit = maxOwnFlowConnections
	}
	return n.countUpTo(peer, change, limit)
}

func (n *nodeServer) countUpTo(key string, change, limit int) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.open[key]+change > limit {
		return false
	}
	if n.open[key] += change; n.open[key] == 0 {
		delete(n.open, key)
	}
	return true
}

// closeIfRevoked closes the whole connection, because that also ends streams
// that are blocked on a client that does not read. It returns when conn is closed.
func (n *nodeServer) closeIfRevoked(conn *admittedConn, closed <-chan struct{}, within time.Duration) {
	tick := time.NewTicker(within)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			if err := n.authorize(conn.caller); err != nil {
				conn.Close()
			}
		case <-closed:
			return
		}
	}
}

type admittedConn struct {
	limitedConn
	caller nodeCaller
}

// admittedCredentials passes on the result of the first server's handshake.
type admittedCredentials struct {
	credentials.TransportCredentials
}

func (admittedCredentials) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	admitted, ok := conn.(*admittedConn)
	if !ok {
		return nil, nil, errors.New("the connection was not admitted")
	}
	return conn, admitted.caller, nil
}

// nodeCallerOf returns the zero value outside the node server.
func nodeCallerOf(ctx context.Context) (c nodeCaller) {
	if from, ok := peer.FromContext(ctx); ok {
		c, _ = from.AuthInfo.(nodeCaller)
	}
	return c
}

// nodePeering is the part of the peering API that needs no CA key.
type nodePeering struct {
	UnimplementedPeeringServer
	v *server
}

func (n nodePeering) Report(ctx context.Context, req *ReportRequest) (*ReportResponse, error) {
	return n.v.Report(ctx, req)
}

func (n nodePeering) Policy(ctx context.Context, req *PolicyMessage) (*PolicyMessage, error) {
	return n.v.Policy(ctx, req)
}

func (n nodePeering) Verify(req *VerifyRequest, stream grpc.ServerStreamingServer[VerifyEvent]) error {
	return n.v.Verify(req, stream)
}
