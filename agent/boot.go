package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"causeway/agent/internal/gate"
	"causeway/agent/internal/server"
	"causeway/datapath"
	"causeway/internal/exitmarks"
	"causeway/internal/problem"
	"causeway/internal/version"
	"causeway/internal/wait"
	"causeway/k8s"
	"causeway/k8s/boot"
	"causeway/observe/api"
	"causeway/tunnel/host"
)

const (
	// bootGrace is how long pods wait for a starting agent before the gate decides.
	bootGrace = 3 * time.Second
	// bootInterval is the interval between checks during the start.
	bootInterval = time.Second
	// chainReload is the time that a container runtime gets to load a new CNI
	// configuration.
	chainReload = time.Second
)

// bootPart opens a Kubernetes node to pods without waiting for etcd, whose volume
// may need a pod. In chained mode it puts the plugin in the chain, and serves it
// until the agent has started. In both modes it then removes the startup taint.
type bootPart struct {
	noClose
	cfg    Config
	log    *slog.Logger
	socket net.Listener
	cilium ciliumSetup

	// cluster is nil without Kubernetes, and gate outside chained mode too.
	cluster *boot.Boot
	gate    *gate.Gate
	// finish stops the gate's server, and returns when it has.
	finish  func()
	failure problem.Failure
}

func (p *bootPart) Start(ctx context.Context, r *runner) (err error) {
	c := p.cfg
	p.finish = func() {}
	if !c.Kubernetes.Enabled() {
		return nil
	}
	// A node that cannot run the datapath must not get the plugin in its chain, and
	// the installer must learn why without waiting for etcd.
	if c.Kubernetes.InCluster {
		if err := datapath.Check(host.ProbeNftables); err != nil {
			return err
		}
	}
	if p.cluster, err = c.bootClient(); err != nil {
		return err
	}
	r.problems.Register(p.problems)
	if c.Cluster.Chained {
		p.gate = c.newGate(p.cluster, p.log)
	}
	switch {
	case !c.Kubernetes.InCluster:
		return nil
	case !c.Cluster.Chained:
		p.openOwnNetwork(r)
		return nil
	case p.cilium.primary: // Pods wait for Cilium.
		r.GoNow(infallible(p.untaint))
		return nil
	case c.JoinChain == nil:
		r.Go(infallible(p.untaint))
		return nil
	}
	// A second descriptor can be closed without closing the socket.
	listener, err := duplicate(p.socket)
	if err != nil {
		return fmt.Errorf("local API: %w", err)
	}
	starting, cancel := context.WithCancel(ctx)
	stopped := make(chan struct{})
	serves := make(chan struct{})
	open := sync.OnceFunc(func() { close(serves) })
	waitsFor := c.waitsFor()
	p.finish = func() { cancel(); <-stopped; open() }
	r.GoNow(infallible(func(context.Context) {
		defer close(stopped)
		defer listener.Close()
		for pause := bootGrace; wait.Sleep(starting, pause); pause = bootInterval {
			if waitsFor() != "" {
				open()
				p.gate.Serve(starting, listener, func() string { return "the agent is starting" + waitsFor() })
			}
		}
	}))
	r.GoNow(infallible(func(ctx context.Context) {
		select {
		case <-serves:
			p.join(ctx)
		case <-ctx.Done():
		}
	}))
	return nil
}

// join puts the plugin in the chain, and then keeps the node untainted.
func (p *bootPart) join(ctx context.Context) {
	for ok := true; ok; ok = wait.Sleep(ctx, bootInterval) {
		// An agent that cannot read policies would hold every pod.
		attempt, cancel := context.WithTimeout(ctx, nodeInfoTimeout)
		_, err := p.cluster.HasPolicies(attempt)
		cancel()
		if err == nil {
			err = p.cfg.JoinChain()
		}
		if err != nil && ctx.Err() == nil {
			p.report(fmt.Errorf("failed to add the CNI plugin to this node's chain: %w", err))
			continue
		}
		p.report(nil)
		if wait.Sleep(ctx, chainReload) {
			p.untaint(ctx)
		}
	}
}

// openOwnNetwork removes the startup taint at once, because pods wait for the agent
// anyway. It declares the network available only when all parts have started.
func (p *bootPart) openOwnNetwork(r *runner) {
	starting, started := context.WithCancel(r.ctx)
	r.GoNow(infallible(func(context.Context) { p.untaint(starting) }))
	r.Go(infallible(func(ctx context.Context) {
		started()
		p.cluster.KeepAvailable(ctx, p.nodeReporter(ctx))
	}))
}

func (p *bootPart) untaint(ctx context.Context) { p.cluster.KeepUntainted(ctx, p.nodeReporter(ctx)) }

// nodeReporter returns a function that reports an attempt to update the Node.
func (p *bootPart) nodeReporter(ctx context.Context) func([]string, error) {
	return func(removed []string, err error) {
		if len(removed) > 0 {
			p.log.Info("removed the startup taint", "taints", removed)
		}
		if ctx.Err() == nil {
			p.report(err)
		}
	}
}

func (p *bootPart) report(err error) {
	before := p.failure.Set(err)
	if err != nil && (before == nil || before.Error() != err.Error()) {
		p.log.Warn("failed to open this node to pods; will retry", "error", err)
	}
}

func (p *bootPart) problems() problem.List {
	return p.failure.Report(func(err error) problem.Problem { return problem.New(problem.NodeClosed, "%v", err) })
}

// recordShared keeps Kubernetes' record of whether the cluster enforces shared
// policies, for nodes that start without etcd. The leader runs it.
func (p *bootPart) recordShared(ctx context.Context, shared func() (enforced, known bool)) {
	const refresh = 10 * time.Minute // in case the Service was recreated
	var last bool
	var due time.Time
	for p.gate != nil && wait.Sleep(ctx, bootInterval) {
		now, known := shared()
		if !known || (now == last && time.Now().Before(due)) {
			continue
		}
		last, due = now, time.Now().Add(refresh)
		if err := p.cluster.SetShared(ctx, now); err != nil && ctx.Err() == nil {
			p.log.Warn("failed to record whether shared policies exist; will retry", "error", err)
			due = time.Now().Add(10 * bootInterval)
		}
	}
}

func duplicate(listener net.Listener) (net.Listener, error) {
	unix, ok := listener.(*net.UnixListener)
	if !ok {
		return nil, errors.New("not a Unix socket")
	}
	file, err := unix.File()
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return net.FileListener(file)
}

// waitsFor returns a function that names the dependency on etcd that keeps the
// agent from starting, as the end of a sentence, or returns "".
func (c *Config) waitsFor() func() string {
	ownCredential := c.nodeCredentials()
	files := c.credentialFiles()
	assigned := c.Cluster.ConfiguredID == 0
	idFile := filepath.Join(c.StateDir, clusterIDFile)
	return func() string {
		if ownCredential && !files.Exist() {
			return ", and waits for its certificate, which needs the controller and etcd"
		}
		if _, err := os.Stat(idFile); assigned && err != nil {
			return ", and waits for the cluster ID from etcd"
		}
		return ""
	}
}

func (c *Config) bootClient() (*boot.Boot, error) {
	k := c.Kubernetes
	return boot.New(k8s.Config{
		Kubeconfig: k.Kubeconfig, Context: k.Context, InCluster: k.InCluster, Node: c.nodeObject(),
		Cluster: c.Cluster.Name, Version: version.Current(),
	})
}

func (c *Config) newGate(cluster *boot.Boot, log *slog.Logger) *gate.Gate {
	byAddress := c.Cluster.RouteByAddress
	pins := c.BPFFS
	return gate.New(gate.Config{
		Cluster: cluster, Mode: c.Policy.mode(), Marker: api.OptionalMarker(c.Socket), Log: log,
		Encrypts: c.encryptsPods(),
		// The configuration of an agent that fails says nothing about the loaded
		// datapath, but routeByAddress cannot be changed.
		Exposed: func() bool {
			_, err := os.Stat(pins)
			return !byAddress && !errors.Is(err, os.ErrNotExist)
		},
	})
}

// ServeFallback serves the chained CNI plugin for an agent that has failed, until ctx
// is done, so that only the pods that need the agent wait. cfg may be invalid.
func ServeFallback(ctx context.Context, cfg Config, failure error, log *slog.Logger) error {
	if !cfg.Cluster.Chained || !cfg.Kubernetes.Enabled() || cfg.Cluster.Name == "" {
		return errors.New("the configuration is not that of a chained Kubernetes cluster")
	}
	cfg.setDefaults()
	cluster, err := cfg.bootClient()
	if err != nil {
		return err
	}
	listener, err := server.Listen(cfg.Socket)
	if err != nil {
		return err
	}
	cfg.newGate(cluster, log).Serve(ctx, listener, func() string { return exitmarks.AgentFailed + ": " + failure.Error() })
	return nil
}
