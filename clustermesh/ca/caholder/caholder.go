// Package caholder runs the operations that need the cluster's CA key: peering,
// backups and certificates. The controller hosts a [Holder] and its [NodeAPI] on
// Kubernetes, and clustermesh kvstore does elsewhere. With shared credentials,
// agents also serve the same [Routes] themselves.
//
// This package is not a stable API.
package caholder

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/peerstore"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/observe/api"
)

// Config configures a Holder.
type Config struct {
	Cluster string
	// Name identifies this process in token records and messages.
	Name      string
	Authority *pki.Authority
	// Store must be able to write all of Causeway's keys.
	Store kvstore.Store
	// Endpoints are etcd's. Dial, if not nil, connects to them.
	Endpoints []string
	Dial      func(ctx context.Context, address string) (net.Conn, error)
	// NodeCredentials is true if the agents have no CA key. Only then is Listen
	// called.
	NodeCredentials bool
	// ExtendJoinToken is nodecreds.Config.ExtendToken.
	ExtendJoinToken func(token string) (string, error)
	// Listen opens the port for agents. Advertise is its host:port for them; the
	// default is the listener's address.
	Listen    func(ctx context.Context) (net.Listener, error)
	Advertise string
	// Socket is the path of the admin API's Unix socket, or empty for none.
	Socket string
	Log    *slog.Logger
}

// Holder is one replica of a cluster's CA holder.
// It keeps a one-day certificate for the peering API in memory, as does each agent with shared
// credentials.
type Holder struct {
	Peering *peering.Holder
	// Mux is the admin API. Add routes before calling Run.
	Mux *http.ServeMux
	cfg Config
}

// New returns a Holder. Call Run to start it.
func New(cfg Config) *Holder {
	h := &Holder{cfg: cfg, Mux: http.NewServeMux()}
	h.Peering = peering.NewHolder(peering.HolderConfig{
		Self: identity.NodeName{Cluster: cfg.Cluster, Node: cfg.Name}, Authority: cfg.Authority,
		NodeCredentials: cfg.NodeCredentials,
		Store:           cfg.Store, Etcd: cfg.Endpoints, Dial: cfg.Dial, Administer: h.administer,
		Log: cfg.Log.With("from", "peering"),
		Renumber: func(ctx context.Context, id identity.ClusterID) error {
			return Renumber(ctx, cfg.Store, cfg.Cluster, id)
		},
	})
	backups := Backups{Cluster: cfg.Cluster, Store: cfg.Store, Peering: h.Peering.Service, Now: time.Now}
	if cfg.NodeCredentials {
		backups.CA = cfg.Authority
	}
	// Holder.Connect checks the cluster's health itself.
	Routes{
		Peering: h.Peering, Store: backups, Problems: func() []string { return nil }, Now: time.Now,
		SetPath: h.Peering.SetPath, SetRelay: h.Peering.SetRelay, EditScope: h.Peering.EditScope, Access: h.Peering.Decisions,
		outlivesAgents: true,
	}.Handle(h.Mux)
	h.Mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		api.Answer(w, nil, api.Missing(
			"%s %s: this is the socket of the cluster's CA holder; send the request to an agent", r.Method, r.URL.Path))
	})
	return h
}

func (h *Holder) administer(ctx context.Context, authority *pki.Authority) (peerstore.Administrator, error) {
	root, err := castore.RootConfig(h.cfg.Endpoints, authority, time.Now())
	if err != nil {
		return nil, err
	}
	root.Log = h.cfg.Log
	root.Dial = h.cfg.Dial
	access, err := etcd.OpenAccess(ctx, root)
	if err != nil {
		return nil, err
	}
	return access, nil
}

// Run serves agents, peers and the socket until ctx is done.
func (h *Holder) Run(ctx context.Context) (err error) {
	var port net.Listener
	address := ""
	if h.cfg.NodeCredentials {
		if port, err = h.cfg.Listen(ctx); err != nil {
			return fmt.Errorf("listen for agents: %w", err)
		}
		defer port.Close()
		address = cmp.Or(h.cfg.Advertise, port.Addr().String())
	}
	tasks, ctx := errgroup.WithContext(ctx)
	if h.cfg.Socket != "" {
		socket, err := listenUnix(h.cfg.Socket)
		if err != nil {
			return fmt.Errorf("admin socket: %w", err)
		}
		tasks.Go(func() error { return h.Serve(ctx, socket) })
	}
	tasks.Go(func() error { return h.Peering.Run(ctx, port, address) })
	return tasks.Wait()
}

// Serve serves the admin API until ctx is done. Whoever can connect controls the
// cluster. It waits for open requests, so that a connect can roll back.
func (h *Holder) Serve(ctx context.Context, listener net.Listener) error {
	var requests sync.RWMutex
	defer requests.Lock() // never unlocked: later requests are dropped
	server := &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if requests.TryRLock() {
				defer requests.RUnlock()
				api.SetVersion(w)
				h.Mux.ServeHTTP(w, r)
			}
		}),
		BaseContext: func(net.Listener) context.Context { return ctx }, ReadHeaderTimeout: 5 * time.Second,
	}
	defer server.Close()
	defer context.AfterFunc(ctx, func() { server.Close() })()
	if err := server.Serve(listener); ctx.Err() == nil {
		return fmt.Errorf("serve the admin API: %w", err)
	}
	return nil
}

// listenUnix opens a socket for this user only, and replaces a stale one.
func listenUnix(path string) (net.Listener, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, err
	}
	if conn, err := net.DialTimeout("unix", path, time.Second); err == nil {
		conn.Close()
		return nil, fmt.Errorf("another process listens on %s: choose another path with --admin-socket", path)
	}
	if info, err := os.Lstat(path); err == nil && info.Mode().Type() == os.ModeSocket {
		_ = os.Remove(path) // Listen reports a failure.
	}
	listener, err := net.Listen("unix", path)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(err, listener.Close())
	}
	return listener, nil
}
