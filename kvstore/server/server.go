//go:build linux

package server

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/auth"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"causeway/kvstore/etcd"
	"causeway/kvstore/internal/protocol"
)

// Config configures the embedded etcd server. It runs as one of several
// members, or standalone for test-beds, demos and small clusters.
type Config struct {
	// Name is the member's name. The default is "kvstore".
	Name string
	// DataDir is the data directory. It is created with mode 0700 if missing.
	DataDir string
	// ListenClient is the "host:port" where clients are served, over TLS only.
	ListenClient string
	// AdvertiseClient is the "host:port" advertised to clients in the member
	// list. The default is ListenClient.
	AdvertiseClient string
	// CAFile, CertFile and KeyFile are PEM files holding the CA that verifies
	// clients, the server certificate and the server key. The certificate and
	// key are reloaded for every connection.
	CAFile, CertFile, KeyFile string
	// Members describes the etcd cluster. It is zero for a standalone server.
	Members MembersConfig
	// Root returns the configuration for connecting to other members with
	// permission to change the membership. If set, a member that has lost its
	// data rejoins automatically. Otherwise an operator must remove and re-add
	// it.
	Root func(endpoints []string) (etcd.Config, error)
	// Roster, if set, returns the current members, which a controller changes with
	// [etcd.Membership]. A member without data then joins as a learner, and is ready
	// once it is promoted. It requires Members and Root.
	Roster func(context.Context) (etcd.Roster, error)
	// ListenHealth is the "host:port" that serves GET /livez, /readyz and
	// /metrics. It uses unauthenticated HTTP, so it should be a loopback
	// address. Empty disables it.
	ListenHealth string
	// UnsafeNoFsync disables fsync. Data survives a process crash, including
	// kill -9, but not a machine crash or power loss.
	UnsafeNoFsync bool
	// AutoCompaction is how much history is retained for reconnecting watches.
	// The default is 10 minutes. Watches that are further behind relist.
	AutoCompaction time.Duration
	// QuotaBytes is the database size at which etcd rejects writes. If 0, it is a
	// quarter of the file system that holds DataDir, and at most 2 GiB.
	QuotaBytes int64
	// LogLevel is etcd's log level: debug, info, warn (the default) or error.
	// LogOutput defaults to stderr.
	LogLevel  string
	LogOutput io.Writer
	// Limited reports whether a user (a client certificate's common name) is
	// restricted to reads and watches, regardless of its etcd permissions. It
	// is meant for peers' users. If nil, no user is restricted.
	Limited func(user string) bool
	// Filter hides keys from the limited users. If nil, only their roles apply.
	Filter etcd.Filter
	// Confinement restricts the nodes' users. If nil, only their roles apply.
	Confinement etcd.Confinement
	// Ready, if not nil, is called once with the listen address when the server
	// starts serving clients.
	Ready func(net.Addr)
}

const (
	// A single member elects itself after an election timeout of one to two times
	// electionMs, of which etcd skips the first. A short timeout cannot disturb
	// other members. Shorter ticks would cost CPU while idle.
	tickMs     = 100
	electionMs = 500
	// walSegment is the size of a WAL segment. etcd preallocates two at startup, and
	// its default of 64 MB is a lot for tmpfs.
	walSegment = 16 << 20
	// progressInterval is how often idle watches get a progress notification, so
	// that they resume from a revision that is not yet compacted.
	progressInterval = time.Minute
	startTimeout     = 30 * time.Second
	joinAttempts     = 5
)

// Serve runs an etcd server until ctx is done, then shuts it down gracefully
// and returns nil. If the server cannot start or fails later, the error
// describes the cause.
func Serve(ctx context.Context, cfg Config) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	err := serve(ctx, cfg, stop)
	if errors.Is(context.Cause(ctx), errSurvivor) {
		return errSurvivor
	}
	return err
}

func serve(ctx context.Context, cfg Config, stop func(error)) error {
	if err := cfg.complete(); err != nil {
		return err
	}
	unlock, err := lockDataDir(cfg.DataDir)
	if err != nil {
		return err
	}
	defer unlock()
	streams := newStreams()
	wal.SegmentSizeBytes = walSegment
	logger, err := serverLogger(cfg.LogLevel, cfg.LogOutput)
	if err != nil {
		return err
	}
	if cfg.QuotaBytes == 0 {
		cfg.QuotaBytes = disk(cfg.DataDir).quota()
	}
	var others *survey
	if cfg.Members.clustered() {
		ec, err := cfg.embed(logger)
		if err != nil {
			return err
		}
		if others, err = newSurvey(ec, cfg.Roster != nil); err != nil {
			return err
		}
		defer others.close()
	}
	server, err := startServer(ctx, cfg, others, streams, logger)
	if ctx.Err() != nil && server == nil {
		return nil
	}
	if err != nil {
		return err
	}
	defer server.Close()
	defer streams.end()
	timeout := startTimeout
	if cfg.Members.clustered() {
		timeout = membersStartTimeout
		ctx, stop := context.WithCancel(ctx)
		watched := make(chan struct{})
		go func() {
			defer close(watched)
			auth := server.Server.AuthStore()
			streams.watchPermissions(ctx, auth.Revision, func(user string) bool {
				return cfg.Limited == nil || cfg.Limited(user) || removed(auth, cfg.Confinement, user)
			})
		}()
		defer func() { stop(); <-watched }()
	}
	if cfg.Roster != nil {
		var watching sync.WaitGroup
		watching.Go(func() { cfg.watchRoster(ctx, server.Server, stop) })
		defer func() { stop(nil); watching.Wait() }()
	}
	started := time.NewTimer(timeout)
	defer started.Stop()
	select {
	case <-server.Server.ReadyNotify():
	case <-started.C:
		if cfg.Members.clustered() {
			return fmt.Errorf("kvstore: etcd was not ready within %s: "+
				"a quorum of members must be reachable, see its log", timeout)
		}
		return fmt.Errorf("kvstore: etcd was not ready within %s: "+
			"see its log, and try an empty --data-dir instead of %s", timeout, cfg.DataDir)
	case err := <-server.Err():
		return cmp.Or(cfg.replaced(ctx, others, server.Server.MemberID()), cfg.explain(err))
	case <-ctx.Done():
		return nil
	}
	server.Server.GoAttach(func() { maintain(ctx, server.Server, others) })
	if awaitPromotion(ctx, server.Server, logger) && cfg.Ready != nil {
		cfg.Ready(server.Clients[0].Addr())
	}
	select {
	case <-ctx.Done():
		return nil
	case err := <-server.Err():
		return cmp.Or(cfg.replaced(ctx, others, server.Server.MemberID()), cfg.explain(err))
	case <-server.Server.StopNotify():
		return cmp.Or(cfg.replaced(ctx, others, server.Server.MemberID()),
			errors.New("kvstore: etcd stopped unexpectedly: see its log for the reason"))
	}
}

// complete fills in defaults and validates the configuration.
func (c *Config) complete() error {
	if c.Name == "" {
		c.Name = "kvstore"
	}
	if c.AdvertiseClient == "" {
		c.AdvertiseClient = c.ListenClient
	}
	if c.AutoCompaction == 0 {
		c.AutoCompaction = 10 * time.Minute
	}
	if c.LogLevel == "" {
		c.LogLevel = "warn"
	}
	if c.LogOutput == nil {
		c.LogOutput = os.Stderr
	}
	if c.QuotaBytes != 0 && c.QuotaBytes < minQuota {
		return fmt.Errorf("kvstore: --quota-backend-bytes %d is too small: use at least %d, or 0 for the default",
			c.QuotaBytes, minQuota)
	}
	if c.DataDir == "" {
		return errors.New("kvstore: no data directory: set --data-dir")
	}
	if _, _, err := net.SplitHostPort(c.ListenClient); err != nil {
		return fmt.Errorf("kvstore: listen address %q: %w: set --listen-client to host:port", c.ListenClient, err)
	}
	if err := c.Members.check(c.Name); err != nil {
		return err
	}
	if c.Roster != nil && (!c.Members.clustered() || c.Root == nil) {
		return errors.New("kvstore: a member that a controller manages needs --initial-cluster and the CA key")
	}
	if c.ListenHealth != "" {
		if _, _, err := net.SplitHostPort(c.ListenHealth); err != nil {
			return fmt.Errorf("kvstore: health listen address %q: %w: set --listen-health to host:port",
				c.ListenHealth, err)
		}
	}
	// A client needs the same files, so validate them as a client would.
	client := etcd.Config{Endpoints: []string{c.ListenClient}, CAFile: c.CAFile, CertFile: c.CertFile, KeyFile: c.KeyFile}
	return client.Complete()
}

// lockDataDir fails if another process uses the directory. etcd itself would block
// without a message.
func lockDataDir(dir string) (unlock func(), err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("kvstore: create data directory: %w", err)
	}
	path := filepath.Join(dir, "lock")
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("kvstore: lock data directory: %w", err)
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		f.Close()
		return nil, fmt.Errorf("kvstore: data directory %s is in use by another process (%w): "+
			"stop it, or choose another --data-dir", dir, err)
	}
	return func() { f.Close() }, nil
}

// startServer starts etcd. others is nil for a single member.
func startServer(
	ctx context.Context, cfg Config, others *survey, streams *streams, logger *zap.Logger,
) (*embed.Etcd, error) {
	for attempt := 1; ; attempt++ {
		ec, err := cfg.embed(logger)
		if err != nil {
			return nil, err
		}
		if others != nil && !cfg.hasData() {
			if err := cfg.rejoin(ctx, ec, others, logger); err != nil {
				return nil, err
			}
		} else {
			ec.ForceNewCluster = cfg.isSurvivor(ctx)
			if ec.ForceNewCluster {
				logger.Warn("most members are lost: continuing alone with this member's data")
			}
		}
		server, err := startEtcd(cfg, ec, streams)
		// A join fails if the membership or the network changes at that moment.
		transient := !ec.IsNewCluster() && !cfg.hasData() && !errors.As(err, new(syscall.Errno))
		if err == nil || !transient || attempt == joinAttempts {
			return server, err
		}
		logger.Warn("joining failed, retrying", zap.Error(err))
	}
}

func startEtcd(cfg Config, ec *embed.Config, streams *streams) (*embed.Etcd, error) {
	limits := newLimits(cfg.Limited)
	confined := &authorizer{rules: cfg.Confinement}
	filtered := &readFilter{filter: cfg.Filter, limits: limits, server: &confined.server}
	ec.GRPCAdditionalServerOptions = []grpc.ServerOption{
		grpc.ChainUnaryInterceptor(
			limits.call, newListGate(limits).call, filtered.call, confined.call, streams.call, disk(cfg.DataDir).call,
		),
		grpc.ChainStreamInterceptor(limits.stream, streams.stream, confined.stream, filtered.stream),
		grpc.StaticStreamWindowSize(protocol.FlowWindow), grpc.StaticConnWindowSize(protocol.FlowWindow),
	}
	server, err := embed.StartEtcd(ec)
	if err != nil {
		return nil, cfg.explain(err)
	}
	confined.server.Store(server.Server)
	auth := server.Server.AuthStore()
	streams.setHolders(func(role string) []string { return usersWith(auth, role) })
	return server, nil
}

// usersWith returns the users that have a role.
func usersWith(store auth.AuthStore, role string) (users []string) {
	all, err := store.UserList(&pb.AuthUserListRequest{})
	if err != nil {
		return nil // UserList never fails
	}
	for _, user := range all.Users {
		got, err := store.UserGet(&pb.AuthUserGetRequest{Name: user})
		if err == nil && slices.Contains(got.Roles, role) {
			users = append(users, user)
		}
	}
	return users
}

// embed translates to etcd's configuration.
func (c *Config) embed(logger *zap.Logger) (*embed.Config, error) {
	ec := embed.NewConfig()
	ec.Name = c.Name
	ec.Dir = c.DataDir
	ec.ZapLoggerBuilder = embed.NewZapLoggerBuilder(logger)
	ec.LogLevel = c.LogLevel

	ec.ListenClientUrls = []url.URL{{Scheme: "https", Host: c.ListenClient}}
	ec.AdvertiseClientUrls = []url.URL{{Scheme: "https", Host: c.AdvertiseClient}}
	ec.ClientTLSInfo.CertFile = c.CertFile
	ec.ClientTLSInfo.KeyFile = c.KeyFile
	ec.ClientTLSInfo.TrustedCAFile = c.CAFile
	ec.ClientTLSInfo.ClientCertAuth = true
	ec.TlsMinVersion = "TLS1.3"
	ec.EnableGRPCGateway = false
	ec.GRPCKeepAliveMinTime = time.Second
	ec.MaxConcurrentStreams = protocol.MaxCalls

	// A single member needs no peer listener, and its advertised peer URL is
	// never used.
	ec.ListenPeerUrls = nil
	ec.InitialCluster = ec.InitialClusterFromName(ec.Name)
	// The cluster ID derives from the token, which only a new data directory uses. A
	// random token lets clients distinguish a wiped server from a restarted one.
	ec.InitialClusterToken = rand.Text()

	ec.TickMs = tickMs
	ec.ElectionMs = electionMs
	if c.Members.clustered() {
		if err := c.Members.embed(ec, c.CertFile, c.KeyFile, c.CAFile); err != nil {
			return nil, err
		}
	}
	if c.ListenHealth != "" {
		ec.ListenMetricsUrls = []url.URL{{Scheme: "http", Host: c.ListenHealth}}
	}
	ec.QuotaBackendBytes = c.QuotaBytes
	ec.UnsafeNoFsync = c.UnsafeNoFsync
	ec.AutoCompactionMode = embed.CompactorModePeriodic
	ec.AutoCompactionRetention = c.AutoCompaction.String()
	ec.WatchProgressNotifyInterval = progressInterval
	ec.SnapshotCount = 10_000
	return ec, nil
}

// explain adds a remedy to an error from etcd.
func (c *Config) explain(err error) error {
	switch {
	case err == nil:
		return errors.New("kvstore: etcd stopped serving: see its log for the reason")
	case strings.Contains(err.Error(), "found data inconsistency with peers"): // etcd has no error value for it
		return fmt.Errorf("kvstore: the data in %s differs from another member's (%w): "+
			"the log names the members that differ; "+
			"empty the data directory of the one that disagrees with the majority, and start it again", c.DataDir, err)
	case errors.Is(err, syscall.EADDRINUSE):
		return fmt.Errorf("kvstore: %s is in use by another process (%w): "+
			"stop it, or set --listen-client to a free port", c.ListenClient, err)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return fmt.Errorf("kvstore: %s is not an address of this machine (%w): set --listen-client to a local address",
			c.ListenClient, err)
	}
	return fmt.Errorf("kvstore: etcd in %s: %w", c.DataDir, err)
}
