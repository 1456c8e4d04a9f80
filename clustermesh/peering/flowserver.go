package peering

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/peer"

	"causeway/identity/pki"
)

// Flow streams last for hours, and every node may open one. They share the
// peering port, but after the TLS handshake an authorized connection moves to a
// second gRPC server with its own limits, so it cannot starve the peering API.
const (
	maxOwnFlowConnections  = 512
	maxPeerFlowConnections = 32 // for each peer
	maxFlowStreams         = 64 // for each connection

	// MaxFlowItem is the limit of one item of a flow response, in bytes.
	MaxFlowItem = 32 << 10
	// flowBatchSize is the size at which a batch takes no further item.
	flowBatchSize = 16 << 10
	flowHeartbeat = time.Second
	// flowBuffer is small because an agent may have a connection to every node.
	flowBuffer = 4 << 10
	// revokedWithin is how long a disconnected peer's streams may continue.
	revokedWithin = 200 * time.Millisecond
)

func flowServerName(cluster string) string { return "flows." + serverName(cluster) }

// flowCaller returns the peer that a connection is from, or "" for an agent of
// this cluster. Only agents have the peering API's own certificate. It does not
// read etcd, so that flows remain readable during an outage.
func (s *Service) flowCaller(state *tls.ConnectionState) (cluster string, err error) {
	if len(state.VerifiedChains) == 0 {
		return "", refuse(codes.Unauthenticated, Refusal_UNKNOWN, "the request requires a certificate signed by cluster %s", s.Self.Cluster)
	}
	user := state.VerifiedChains[0][0].Subject.CommonName
	if user == serverName(s.Self.Cluster) {
		return "", nil
	}
	cluster, ok := pki.ClusterOf(user)
	if !ok || s.Follows == nil || !s.Follows(cluster, user) {
		return "", refuse(codes.PermissionDenied, Refusal_UNKNOWN, "it is not connected to this cluster; see clustermesh peers")
	}
	return cluster, nil
}

// flowDispatcher moves connections for flows to their server.
type flowDispatcher struct {
	credentials.TransportCredentials
	flows *flowServer
}

func (d flowDispatcher) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, auth, err := d.TransportCredentials.ServerHandshake(raw)
	info, ok := auth.(credentials.TLSInfo)
	if err != nil || !ok || info.State.ServerName != flowServerName(d.flows.Self.Cluster) || !d.flows.admit(conn, info) {
		return conn, auth, err
	}
	if limited, ok := raw.(*limitedConn); ok {
		limited.release()
	}
	return nil, nil, credentials.ErrConnDispatched
}

// flowRejecter tells a client why its connection was not admitted.
type flowRejecter struct {
	UnimplementedFlowsServer
	*Service
}

func (r flowRejecter) Read(_ *FlowRequest, stream grpc.ServerStreamingServer[FlowBatch]) error {
	if r.AnswerFlows == nil {
		return refuse(codes.Unimplemented, Refusal_UNKNOWN, "flows are not served")
	}
	if _, err := r.flowCaller(tlsStateOf(stream.Context())); err != nil {
		return err
	}
	return refuse(codes.ResourceExhausted, Refusal_UNKNOWN, "too many nodes are reading its flows; try again, or read from fewer nodes")
}

func tlsStateOf(ctx context.Context) *tls.ConnectionState {
	if from, ok := peer.FromContext(ctx); ok {
		if info, ok := from.AuthInfo.(credentials.TLSInfo); ok {
			return &info.State
		}
	}
	return &tls.ConnectionState{}
}

// flowServer serves the admitted connections. It is also their net.Listener.
type flowServer struct {
	UnimplementedFlowsServer
	*Service
	grpc     *grpc.Server
	address  net.Addr
	admitted chan net.Conn
	closed   chan struct{}
	closing  sync.Once
	running  sync.WaitGroup

	mu   sync.Mutex
	open map[string]int // connections by flowCaller
}

func (s *Service) startFlowServer(address net.Addr) *flowServer {
	f := &flowServer{Service: s, address: address, admitted: make(chan net.Conn), closed: make(chan struct{}), open: map[string]int{}}
	f.grpc = grpc.NewServer(
		grpc.Creds(admittedCredentials{insecure.NewCredentials()}), grpc.ConnectionTimeout(firstRequest), grpc.WaitForHandlers(true),
		grpc.MaxRecvMsgSize(maxMessage), grpc.MaxSendMsgSize(maxMessage), grpc.MaxConcurrentStreams(maxFlowStreams), grpc.MaxHeaderListSize(8<<10),
		grpc.ReadBufferSize(flowBuffer), grpc.WriteBufferSize(flowBuffer),
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: idleAfter, Time: 10 * time.Second, Timeout: 10 * time.Second}),
	)
	RegisterFlowsServer(f.grpc, f)
	f.running.Go(func() { _ = f.grpc.Serve(f) }) // Accept fails only after stop
	return f
}

func (f *flowServer) stop() {
	f.Close()
	f.grpc.Stop()
	f.running.Wait()
}

func (f *flowServer) Addr() net.Addr { return f.address }

func (f *flowServer) Close() error {
	f.closing.Do(func() { close(f.closed) })
	return nil
}

func (f *flowServer) Accept() (net.Conn, error) {
	select {
	case conn := <-f.admitted:
		return conn, nil
	case <-f.closed:
		return nil, net.ErrClosed
	}
}

// admit takes over a connection, unless it is unauthorized or beyond the limits.
func (f *flowServer) admit(conn net.Conn, info credentials.TLSInfo) bool {
	caller, err := f.flowCaller(&info.State)
	if err != nil || f.AnswerFlows == nil || !f.count(caller, 1) {
		return false
	}
	closed := make(chan struct{})
	admitted := &admittedConn{info: info, limitedConn: limitedConn{Conn: conn, release: sync.OnceFunc(func() {
		close(closed)
		f.count(caller, -1)
	})}}
	select {
	case f.admitted <- admitted:
	case <-f.closed:
		admitted.Close()
	}
	if caller != "" {
		go f.closeIfRevoked(admitted, closed)
	}
	return true
}

func (f *flowServer) count(caller string, change int) bool {
	limit := maxPeerFlowConnections
	if caller == "" {
		limit = maxOwnFlowConnections
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.open[caller]+change > limit {
		return false
	}
	if f.open[caller] += change; f.open[caller] == 0 {
		delete(f.open, caller)
	}
	return true
}

// closeIfRevoked closes the whole connection, because that also ends streams
// that are blocked on a peer that does not read. It returns when conn is closed.
func (f *flowServer) closeIfRevoked(conn *admittedConn, closed <-chan struct{}) {
	tick := time.NewTicker(revokedWithin)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			if _, err := f.flowCaller(&conn.info.State); err != nil {
				conn.Close()
			}
		case <-closed:
			return
		}
	}
}

type admittedConn struct {
	limitedConn
	info credentials.TLSInfo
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
	return conn, admitted.info, nil
}

// Read passes a request to Config.AnswerFlows.
func (f *flowServer) Read(req *FlowRequest, stream grpc.ServerStreamingServer[FlowBatch]) error {
	state := tlsStateOf(stream.Context())
	caller, err := f.flowCaller(state)
	if err != nil {
		return err
	}
	if f.Now().After(state.VerifiedChains[0][0].NotAfter) {
		return refuse(codes.Unauthenticated, Refusal_UNKNOWN, "the connection's client certificate has expired")
	}
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	items := make(chan []byte, 32)
	var failure error
	go func() {
		defer close(items)
		failure = f.AnswerFlows(ctx, caller, req.GetJson(), func(item []byte) error {
			select {
			case items <- item:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
	}()
	if err := sendBatches(stream, items); err != nil {
		cancel()
		for range items { // waits for AnswerFlows
		}
		return err
	}
	if failure != nil {
		return refuse(codes.Aborted, Refusal_UNKNOWN, "%s", failure)
	}
	return nil
}

// sendBatches sends items as they come until the channel is closed. Its first
// batch is empty, so that the client can tell a slow query from a dead node.
func sendBatches(stream grpc.ServerStreamingServer[FlowBatch], items <-chan []byte) error {
	idle := time.NewTimer(flowHeartbeat)
	defer idle.Stop()
	for batch := [][]byte(nil); ; {
		if err := stream.Send(&FlowBatch{Items: batch}); err != nil {
			return err
		}
		batch = nil
		idle.Reset(flowHeartbeat)
		select {
		case item, open := <-items:
			if !open {
				return nil
			}
			batch = append(batch, item)
			for size := len(item); size < flowBatchSize && len(items) > 0; size += len(item) {
				item = <-items
				batch = append(batch, item)
			}
		case <-idle.C:
		}
	}
}
