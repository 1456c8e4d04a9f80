package etcd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/kvstore/internal/protocol"
	"causeway/kvstore/internal/txn"
	"causeway/kvstore/quota"
)

const (
	// maxBackoff is the longest delay between retries.
	maxBackoff = time.Second
	minBackoff = 50 * time.Millisecond
	// maxDialBackoff is the longest delay between connection attempts. It adds
	// to the time until a recovered cluster is used again.
	maxDialBackoff = 400 * time.Millisecond
	// keepaliveTime is gRPC's minimum. keepaliveTimeout matters more, because gRPC
	// also sets it as TCP_USER_TIMEOUT: a connection is dropped when data, such as a
	// probe, stays unacknowledged for that long.
	keepaliveTime    = 10 * time.Second
	keepaliveTimeout = 3 * time.Second
	// maxResponse is the largest response accepted, in bytes, so that no server can
	// exhaust this process's memory. A single key is at most 1.5 MiB.
	maxResponse = 32 << 20
	// wanWindow is the connection's window for another cluster. It allows 20 MB/s at
	// 800 ms, and takes no memory: the streams' windows bound that. gRPC extends a
	// stream's window to the size of the page that it is reading.
	wanWindow = 16 << 20
	// wanTimeout replaces gRPC's connect and keepalive timeouts for another cluster.
	// It is only a backstop for those of [wan.dialer].
	wanTimeout = time.Minute
	// directIdle is when a Shared that watches through proxies closes its own
	// connection.
	directIdle = 5 * time.Second
)

// etcd implements Store on an etcd client.
type etcd struct {
	client   *clientv3.Client
	selector *endpointSelector
	probeKV  pb.KVClient
	timeout  time.Duration
	wan      *wan
	quota    quota.Quota
	tracker  *connTracker
	session  *session
	// checkNow triggers a health check.
	checkNow chan struct{}
	// inspectNow triggers an inspection of the members.
	inspectNow chan struct{}
	nodeCount  nodeCount
	// ctx ends with Close.
	ctx    context.Context
	cancel context.CancelFunc

	// mu guards closed, so that no goroutine is added once Close waits.
	mu     sync.Mutex
	closed bool
	wg     sync.WaitGroup

	endpoints atomic.Pointer[[]string]
	elastic   bool // see Config.Spare
}

// Dial returns a Store backed by the etcd in cfg. It does not wait for the
// server or fail if it is unreachable: requests and watches wait for the
// connection, and Status reports its state. Dial fails if cfg is invalid, for
// example if a certificate is missing. The Store runs until ctx is done or it
// is closed. The caller must call Close in either case.
func Dial(ctx context.Context, cfg Config) (kvstore.Store, error) {
	if err := cfg.Complete(); err != nil {
		return nil, err
	}
	e, err := newEtcd(ctx, cfg)
	if err != nil {
		return nil, err
	}
	e.spawn(func() { e.health(e.ctx) })
	e.spawn(func() { e.session.run(e.ctx, e.tracker) })
	if cfg.Inspect {
		e.spawn(func() { e.inspect(e.ctx) })
	}
	return e, nil
}

// newEtcd returns a client whose goroutines have not been started.
func newEtcd(ctx context.Context, cfg Config) (*etcd, error) {
	var known atomic.Pointer[connTracker]
	cfg.lost = func() bool { c := known.Load(); return c != nil && c.isLost() }
	if cfg.Remote {
		cfg.wan = new(wan)
	}
	client, err := NewClient(cfg)
	if err != nil {
		return nil, err
	}
	e := &etcd{
		client:     client,
		probeKV:    pb.NewKVClient(client.ActiveConnection()),
		timeout:    cfg.RequestTimeout,
		wan:        cfg.wan,
		quota:      cfg.Quota,
		nodeCount:  cfg.Nodes,
		checkNow:   make(chan struct{}, 1),
		inspectNow: make(chan struct{}, 1),
	}
	e.endpoints.Store(&cfg.Endpoints)
	e.ctx, e.cancel = context.WithCancel(ctx)
	e.selector = newEndpointSelector(client, e.checkHealth)
	e.elastic = len(cfg.Spare) > 0
	if e.elastic {
		e.selector.setEndpoints(slices.Concat(cfg.Endpoints, cfg.Spare))
		client.SetEndpoints(e.selector.endpoint)
	}
	e.session = newSession(client, e.selector, cfg)
	e.tracker = newConnTracker(e.endpointList, cfg.user, cfg.Log, e.session.wake)
	known.Store(e.tracker)
	return e, nil
}

// NewClient returns an etcd client that connects on first use.
func NewClient(cfg Config) (*clientv3.Client, error) {
	dial := cfg.Dial
	if dial == nil {
		dial = func(ctx context.Context, address string) (net.Conn, error) {
			return NewDialer().DialContext(ctx, "tcp", address)
		}
	}
	connectTimeout := protocol.DialTimeout
	pingTimeout := keepaliveTimeout
	connWindow := int32(protocol.FlowWindow)
	if cfg.wan != nil {
		dial = cfg.wan.dialer(dial)
		connectTimeout = wanTimeout
		pingTimeout = wanTimeout
		connWindow = wanWindow
	}
	if cfg.Nodes != nil && cfg.lost != nil {
		dial = nodeCount(cfg.Nodes).paced(dial, cfg.lost)
		connectTimeout += maxDialSpread
	}
	options := []grpc.DialOption{grpc.WithContextDialer(dial), grpc.WithConnectParams(grpc.ConnectParams{
		Backoff: backoff.Config{
			BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: maxDialBackoff,
		},
		MinConnectTimeout: connectTimeout,
	}), grpc.WithStaticStreamWindowSize(protocol.FlowWindow), grpc.WithStaticConnWindowSize(connWindow)}
	if cfg.shared {
		options = append(options, grpc.WithIdleTimeout(directIdle))
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints:            cfg.Endpoints,
		TLS:                  cfg.TLS,
		DialKeepAliveTime:    keepaliveTime,
		DialKeepAliveTimeout: pingTimeout,
		PermitWithoutStream:  true,
		MaxCallRecvMsgSize:   maxResponse,
		Logger:               zap.NewNop(),
		DialOptions:          options,
	})
	if err != nil {
		return nil, fmt.Errorf("kvstore: set up client for %s: %w", strings.Join(cfg.Endpoints, ", "), err)
	}
	return client, nil
}

// spawn runs f in a goroutine that Close waits for. After Close, it returns false
// without running f.
func (e *etcd) spawn(f func()) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.closed {
		return false
	}
	e.wg.Go(f)
	return true
}

// Close implements Store.
func (e *etcd) Close() error {
	e.mu.Lock()
	first := !e.closed
	e.closed = true
	e.mu.Unlock()
	e.cancel()
	e.wg.Wait()
	if !first {
		return nil
	}
	if err := e.client.Close(); err != nil && !errors.Is(err, context.Canceled) {
		return fmt.Errorf("kvstore: close connection to %s: %w", e.endpointList(), err)
	}
	return nil
}

// endpointList returns the endpoints for messages.
func (e *etcd) endpointList() string { return strings.Join(*e.endpoints.Load(), ", ") }

// Move implements Store.
func (e *etcd) Move(endpoints []string) error {
	to := Config{Endpoints: endpoints}
	secure, err := to.normalizeEndpoints()
	if err != nil {
		return err
	}
	if secure != strings.HasPrefix(e.endpointList(), "https://") {
		return fmt.Errorf("kvstore: %s cannot move to %s: use https for both", e.endpointList(), to.Endpoints[0])
	}
	e.endpoints.Store(&to.Endpoints)
	e.selector.setEndpoints(to.Endpoints)
	e.checkHealth()
	return nil
}

// Status implements Store.
func (e *etcd) Status() kvstore.Status {
	s := kvstore.Status{Endpoints: *e.endpoints.Load()}
	e.tracker.fillStatus(&s)
	if id := e.session.leaseID(); id != clientv3.NoLease {
		s.Lease = fmt.Sprintf("%x", int64(id))
	}
	if e.ctx.Err() != nil {
		s.Connected, s.LastError = false, kvstore.ErrClosed.Error()
	}
	return s
}

// request returns the context for one request, which also ends at the request
// timeout and on Close.
func (e *etcd) request(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, e.timeout)
	stop := context.AfterFunc(e.ctx, cancel)
	return ctx, func() { stop(); cancel() }
}

// get makes a linearizable read, which also ends at the request timeout and on Close.
func (e *etcd) get(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(e.ctx, cancel)()
	before := e.tracker.lastPosition()
	resp, err := withTimeout(ctx, e.wan, e.timeout, func(ctx context.Context) (*clientv3.GetResponse, error) {
		return idempotent(ctx, e.selector, func(ctx context.Context) (*clientv3.GetResponse, error) {
			return e.client.Get(ctx, key, opts...)
		})
	})
	if err != nil {
		return nil, err
	}
	e.tracker.recordLinearizable(before, resp.Header)
	return resp, nil
}

// Get implements Store.
func (e *etcd) Get(ctx context.Context, key string) (kvstore.Entry, error) {
	resp, err := e.get(ctx, key)
	if err != nil {
		return kvstore.Entry{}, e.requestError("get", key, err)
	}
	if len(resp.Kvs) == 0 {
		return kvstore.Entry{}, e.requestError("get", key, kvstore.ErrNotFound)
	}
	pair := resp.Kvs[0]
	return kvstore.Entry{Key: key, Value: pair.Value, Revision: pair.ModRevision}, nil
}

// Put implements Store.
func (e *etcd) Put(ctx context.Context, key string, value []byte, opts ...kvstore.PutOption) error {
	return e.write(ctx, "put", key, nil, []kvstore.Op{txn.PutOp(key, value, opts)})
}

// Create implements Store.
func (e *etcd) Create(ctx context.Context, key string, value []byte, opts ...kvstore.PutOption) error {
	return e.write(ctx, "create", key, []kvstore.Condition{{Key: key}}, []kvstore.Op{txn.PutOp(key, value, opts)})
}

// CompareAndSwap implements Store.
func (e *etcd) CompareAndSwap(
	ctx context.Context, key string, revision int64, value []byte, opts ...kvstore.PutOption,
) error {
	conds := []kvstore.Condition{{Key: key, Revision: revision}}
	return e.write(ctx, "compare and swap", key, conds, []kvstore.Op{txn.PutOp(key, value, opts)})
}

// Delete implements Store.
func (e *etcd) Delete(ctx context.Context, key string) error {
	return e.write(ctx, "delete", key, nil, []kvstore.Op{{Kind: kvstore.OpDelete, Key: key}})
}

// Txn implements Store.
func (e *etcd) Txn(ctx context.Context, conds []kvstore.Condition, ops []kvstore.Op) error {
	return e.write(ctx, "transaction on", txn.Name(conds, ops), conds, ops)
}

// write implements all methods that modify keys.
func (e *etcd) write(ctx context.Context, action, key string, conds []kvstore.Condition, ops []kvstore.Op) error {
	if err := txn.Check(conds, ops); err != nil {
		return fmt.Errorf("kvstore: %s %q: %w", action, key, err)
	}
	rctx, cancel := e.request(ctx)
	defer cancel()
	resp, err := e.session.write(rctx, conds, ops)
	if errors.Is(err, rpctypes.ErrNoSpace) {
		wait.Notify(e.inspectNow)
	}
	if err != nil {
		return e.requestError(action, key, err)
	}
	e.tracker.recordResponse(resp.Header)
	if !resp.Succeeded {
		return e.requestError(action, key, kvstore.ErrConflict)
	}
	return nil
}
