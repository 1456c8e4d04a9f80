package kvstore

import (
	"context"
	"errors"
	"fmt"
	"net"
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
)

const (
	// maxBackoff is the longest pause between two attempts at anything that is tried until it works.
	maxBackoff = time.Second
	minBackoff = 50 * time.Millisecond
	// dialTimeout of one attempt to connect, TLS included. Short, because an attempt that was begun
	// while packets were lost waits for TCP's ever slower retransmissions.
	dialTimeout = 3 * time.Second
	// dialPause is the longest pause between two attempts to connect: a cluster that is back is not in service before it is over.
	dialPause = 400 * time.Millisecond
	// keepaliveTime is the least that gRPC allows. More important is keepaliveTimeout, which gRPC also
	// sets as TCP_USER_TIMEOUT: a connection whose data (such as the probe's) isn't acknowledged for that long is dropped.
	keepaliveTime    = 10 * time.Second
	keepaliveTimeout = 3 * time.Second
	// maxAnswer is the largest answer that is taken, in bytes, so that no server can fill our memory with one. A single key has 1.5 MiB at most.
	maxAnswer = 32 << 20
	// flowWindow is how many bytes may be on their way to a client or a server, of one stream and of all: 20 MB a second where they take 100 ms. Left to itself
	// gRPC estimates it anew with a ping for every message, which costs whoever gets a message about as much as reading it.
	flowWindow = 2 << 20
	// directIdle is when a Shared that watches through proxies closes its own connection.
	directIdle = 5 * time.Second
)

// etcd implements Store on an etcd client.
type etcd struct {
	client  *clientv3.Client
	seat    *seat
	probeKV pb.KVClient
	timeout time.Duration
	quota   Quota
	contact *contact
	session *session
	// doubt makes the health check ask at once.
	doubt chan struct{}
	// full makes inspect look at once.
	full  chan struct{}
	crowd crowd
	// ctx ends with Close.
	ctx    context.Context
	cancel context.CancelFunc

	// mu guards closed, and with it that no goroutine is added once Close waits.
	mu     sync.Mutex
	closed bool
	wg     sync.WaitGroup

	endpoints atomic.Pointer[[]string]
}

// Dial returns a Store backed by the etcd in cfg. It does not wait for the
// server or fail if it is unreachable: requests and watches wait for the
// connection, and Status reports its state. Dial fails if cfg is invalid, for
// example if a certificate is missing. The Store runs until ctx is done or it
// is closed. The caller must call Close in either case.
func Dial(ctx context.Context, cfg Config) (Store, error) {
	if err := cfg.complete(); err != nil {
		return nil, err
	}
	e, err := newEtcd(ctx, cfg)
	if err != nil {
		return nil, err
	}
	e.spawn(func() { e.health(e.ctx) })
	e.spawn(func() { e.session.run(e.ctx, e.contact) })
	if cfg.Inspect {
		e.spawn(func() { e.inspect(e.ctx) })
	}
	return e, nil
}

// newEtcd returns a client whose goroutines have not been started.
func newEtcd(ctx context.Context, cfg Config) (*etcd, error) {
	var known atomic.Pointer[contact]
	cfg.lost = func() bool { c := known.Load(); return c != nil && c.isLost() }
	client, err := newClient(cfg)
	if err != nil {
		return nil, err
	}
	e := &etcd{
		client:  client,
		probeKV: pb.NewKVClient(client.ActiveConnection()),
		timeout: cfg.RequestTimeout,
		quota:   cfg.Quota,
		crowd:   cfg.Nodes,
		doubt:   make(chan struct{}, 1),
		full:    make(chan struct{}, 1),
	}
	e.endpoints.Store(&cfg.Endpoints)
	e.ctx, e.cancel = context.WithCancel(ctx)
	e.seat = newSeat(client, e.ask)
	e.session = newSession(client, e.seat, cfg)
	e.contact = newContact(e.where, cfg.user, cfg.Log, e.session.wake)
	known.Store(e.contact)
	return e, nil
}

// newClient returns a client of etcd, which connects when it is used.
func newClient(cfg Config) (*clientv3.Client, error) {
	dial := cfg.Dial
	if dial == nil {
		dial = func(ctx context.Context, address string) (net.Conn, error) {
			return NewDialer().DialContext(ctx, "tcp", address)
		}
	}
	connectTimeout := dialTimeout
	if cfg.Nodes != nil && cfg.lost != nil {
		dial, connectTimeout = crowd(cfg.Nodes).paced(dial, cfg.lost), dialTimeout+maxDialSpread
	}
	options := []grpc.DialOption{grpc.WithContextDialer(dial), grpc.WithConnectParams(grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: dialPause},
		MinConnectTimeout: connectTimeout,
	}), grpc.WithStaticStreamWindowSize(flowWindow), grpc.WithStaticConnWindowSize(flowWindow)}
	if cfg.shared {
		options = append(options, grpc.WithIdleTimeout(directIdle))
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints:            cfg.Endpoints,
		TLS:                  cfg.TLS,
		DialKeepAliveTime:    keepaliveTime,
		DialKeepAliveTimeout: keepaliveTimeout,
		PermitWithoutStream:  true,
		MaxCallRecvMsgSize:   maxAnswer,
		Logger:               zap.NewNop(),
		DialOptions:          options,
	})
	if err != nil {
		return nil, fmt.Errorf("kvstore: set up client for %s: %w", strings.Join(cfg.Endpoints, ", "), err)
	}
	return client, nil
}

// spawn runs f in a goroutine that Close waits for; it returns false, and doesn't, after Close.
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
		return fmt.Errorf("kvstore: close connection to %s: %w", e.where(), err)
	}
	return nil
}

// where names the store in messages.
func (e *etcd) where() string { return strings.Join(*e.endpoints.Load(), ", ") }

// Move implements Store.
func (e *etcd) Move(endpoints []string) error {
	to := Config{Endpoints: endpoints}
	secure, err := to.normalizeEndpoints()
	if err != nil {
		return err
	}
	if secure != strings.HasPrefix(e.where(), "https://") {
		return fmt.Errorf("kvstore: %s cannot move to %s: use https for both", e.where(), to.Endpoints[0])
	}
	e.endpoints.Store(&to.Endpoints)
	e.seat.move(to.Endpoints)
	e.ask()
	return nil
}

// Status implements Store.
func (e *etcd) Status() Status {
	s := Status{Endpoints: *e.endpoints.Load()}
	e.contact.fill(&s)
	if id := e.session.leaseID(); id != clientv3.NoLease {
		s.Lease = fmt.Sprintf("%x", int64(id))
	}
	if e.ctx.Err() != nil {
		s.Connected, s.LastError = false, ErrClosed.Error()
	}
	return s
}

// request returns the context of one request: ctx, bounded by the request timeout and by Close.
func (e *etcd) request(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, e.timeout)
	stop := context.AfterFunc(e.ctx, cancel)
	return ctx, func() { stop(); cancel() }
}

// Get implements Store.
func (e *etcd) Get(ctx context.Context, key string) (Entry, error) {
	rctx, cancel := e.request(ctx)
	defer cancel()
	before := e.contact.before()
	resp, err := repeatable(rctx, e.seat, func(ctx context.Context) (*clientv3.GetResponse, error) { return e.client.Get(ctx, key) })
	if err != nil {
		return Entry{}, e.requestError("get", key, err)
	}
	e.contact.linearized(before, resp.Header)
	if len(resp.Kvs) == 0 {
		return Entry{}, e.requestError("get", key, ErrNotFound)
	}
	kv := resp.Kvs[0]
	return Entry{Key: key, Value: kv.Value, Revision: kv.ModRevision}, nil
}

// Put implements Store.
func (e *etcd) Put(ctx context.Context, key string, value []byte, opts ...PutOption) error {
	return e.write(ctx, "put", key, nil, []Op{putOp(key, value, opts)})
}

// Create implements Store.
func (e *etcd) Create(ctx context.Context, key string, value []byte, opts ...PutOption) error {
	return e.write(ctx, "create", key, []Condition{{Key: key}}, []Op{putOp(key, value, opts)})
}

// CompareAndSwap implements Store.
func (e *etcd) CompareAndSwap(ctx context.Context, key string, revision int64, value []byte, opts ...PutOption) error {
	return e.write(ctx, "compare and swap", key, []Condition{{Key: key, Revision: revision}}, []Op{putOp(key, value, opts)})
}

// Delete implements Store.
func (e *etcd) Delete(ctx context.Context, key string) error {
	return e.write(ctx, "delete", key, nil, []Op{{Kind: OpDelete, Key: key}})
}

// Txn implements Store.
func (e *etcd) Txn(ctx context.Context, conds []Condition, ops []Op) error {
	return e.write(ctx, "transaction on", txnName(conds, ops), conds, ops)
}

// write is behind everything that changes the store.
func (e *etcd) write(ctx context.Context, what, key string, conds []Condition, ops []Op) error {
	if err := checkTxn(conds, ops); err != nil {
		return fmt.Errorf("kvstore: %s %q: %w", what, key, err)
	}
	rctx, cancel := e.request(ctx)
	defer cancel()
	resp, err := e.session.write(rctx, conds, ops)
	if errors.Is(err, rpctypes.ErrNoSpace) {
		select {
		case e.full <- struct{}{}:
		default:
		}
	}
	if err != nil {
		return e.requestError(what, key, err)
	}
	e.contact.answered(resp.Header)
	if !resp.Succeeded {
		return e.requestError(what, key, ErrConflict)
	}
	return nil
}
