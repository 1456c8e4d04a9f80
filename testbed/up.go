package testbed

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/datapath"
	"causeway/k8s/cni"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"
	tunnelhost "causeway/tunnel/host"
)

const (
	// parallel limits how many resources are created or removed concurrently.
	parallel = 32
	// cleanTimeout bounds the cleaning up after a failed Up.
	cleanTimeout = 30 * time.Second
)

// Up starts a test-bed, and waits until every etcd responds and every agent is
// healthy. On failure it removes everything that it created.
//
// It first cleans up after any earlier test-bed in the same directory. If that
// one is still running, Up leaves it alone and returns [ErrAlreadyUp].
func Up(ctx context.Context, o Options) (*Bed, error) {
	l, err := newLayout(o.Dir)
	if err != nil {
		return nil, err
	}
	if err := o.validate(l); err != nil {
		return nil, err
	}
	if err := check(); err != nil {
		return nil, err
	}
	if o.Timeout == 0 {
		o.Timeout = 2*time.Minute + time.Duration(len(o.Clusters)*o.Nodes)*time.Second
		if o.Kubernetes {
			o.Timeout += 90 * time.Second
		}
		if o.CiliumMesh {
			o.Timeout *= 2
		}
	}
	// Build first: it may take minutes, and does not need the bed.
	if o.Kubernetes && o.KubernetesProgram == "" {
		if o.KubernetesProgram, err = BuildKubernetes(ctx, o.Progress); err != nil {
			return nil, err
		}
	}
	if o.toolDirs, err = o.buildNetworks(ctx); err != nil {
		return nil, err
	}
	b := newBed(l)
	lock, err := builder{b}.claim(ctx)
	if err != nil {
		return nil, err
	}
	defer lock.Unlock()
	if err := (builder{b}).up(ctx, &o); err != nil {
		// Clean up even if ctx has ended, as after Ctrl-C.
		cleanCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanTimeout)
		defer cancel()
		if cleanErr := b.teardown().clean(cleanCtx); cleanErr != nil {
			err = errors.Join(err, fmt.Errorf("and cleaning up failed: %w", cleanErr))
		}
		return nil, err
	}
	return b, nil
}

// builder implements [Up]: it starts a new bed's components in dependency order.
type builder struct{ *Bed }

// claim marks and locks the directory, and removes an earlier bed's leftovers.
func (b builder) claim(ctx context.Context) (*host.FileLock, error) {
	for {
		if err := b.makeDir(); err != nil {
			return nil, err
		}
		lock, err := b.operate(ctx, true)
		if errors.Is(err, fs.ErrNotExist) {
			continue // a concurrent teardown has just removed it
		}
		if err != nil {
			return nil, err
		}
		if err := b.checkFree(); err != nil {
			lock.Unlock()
			return nil, err
		}
		if err := b.teardown().wipe(ctx); err != nil {
			lock.Unlock()
			return nil, fmt.Errorf("cleaning up an earlier test-bed: %w", err)
		}
		return lock, nil
	}
}

// makeDir makes the bed's directory and marks it.
func (b builder) makeDir() error {
	if b.teardown().ownsDir() && fileExists(b.marker()) {
		return nil
	}
	if entries, err := os.ReadDir(b.dir); err == nil && len(entries) > 0 && !b.teardown().ownsDir() {
		return fmt.Errorf("%s is not empty and not a test-bed's directory: choose another with --dir", b.dir)
	}
	var made []string
	for d := b.dir; !fileExists(d); d = filepath.Dir(d) {
		made = append(made, d)
	}
	if err := os.MkdirAll(b.dir, 0o700); err != nil {
		return fmt.Errorf("creating the test-bed's directory: %w", err)
	}
	return b.writeMarker(marker{ID: b.id, Dirs: made})
}

func fileExists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// checkFree fails if a bed is running in the directory.
func (b builder) checkFree() error {
	s, err := b.readState()
	if err != nil || s.Phase != PhaseUp {
		return nil // missing, corrupt or interrupted: we hold the lock
	}
	if boot, err := bootID(); err != nil || boot != s.Boot {
		return err
	}
	if s.Owner != nil && !s.Owner.alive() {
		return nil
	}
	if s.Owner != nil {
		return fmt.Errorf("%w in %s, and belongs to the running process %d; wait for it to exit", ErrAlreadyUp, b.dir, s.Owner.PID)
	}
	return fmt.Errorf("%w in %s; take it down with: clustermesh testbed down%s", ErrAlreadyUp, b.dir, b.dirFlag())
}

// up creates all components in dependency order.
func (b builder) up(ctx context.Context, o *Options) error {
	ctx, cancel := context.WithTimeoutCause(ctx, o.Timeout, fmt.Errorf("the test-bed was not ready within %v", o.Timeout))
	defer cancel()
	tell := progress(o.Progress)
	s, err := newState(b.layout, o)
	if err != nil {
		return err
	}
	if err := b.prepare(s, o); err != nil {
		return err
	}
	if err := b.fabric.makeNetwork(ctx, s); err != nil {
		return err
	}
	if err := eachCluster(ctx, s, b.fabric.makeRouter); err != nil {
		return err
	}
	if err := b.networks.connectNetworks(ctx, s); err != nil {
		return err
	}
	for _, node := range o.DropPodIPs {
		if err := b.underlay().dropPodIPs(ctx, s, node, true); err != nil {
			return err
		}
	}
	nodes := 0
	for _, c := range s.Clusters {
		nodes += len(c.Nodes)
	}
	tell("%s and %s on one underlay", count(len(s.Clusters), "cluster"), count(nodes, "node"))
	if len(s.Delays) > 0 {
		if err := b.startDelays(ctx); err != nil {
			return err
		}
		tell("the links between clusters have %v", o.Distance)
	}
	if err := b.startClusters(ctx, s, tell); err != nil {
		return err
	}
	if o.Gateway || o.hasNodeAPI() {
		if err := eachCluster(ctx, s, b.controlPlanes.bringUpController); err != nil {
			return err
		}
		installed := ""
		if o.Gateway {
			installed = "Gateway API is installed, and "
		}
		tell("%s%s ready", installed, count(len(s.Clusters), "controller")+verb(len(s.Clusters), " is", " are"))
	}
	if o.CiliumMesh {
		if err := enableCiliumMesh(ctx, b.controlPlanes, s); err != nil {
			return err
		}
	}
	if err := b.startNodes(ctx, s, o, nodes, tell); err != nil {
		return err
	}
	if o.CiliumMesh {
		if err := eachNode(ctx, s, func(ctx context.Context, s *State, c *ClusterState, n *NodeState) error {
			return waitCiliumMesh(ctx, b.kubelets, s, c, n)
		}); err != nil {
			return err
		}
		tell("Cilium's ClusterMesh connects the clusters")
	}
	return b.store.update(ctx, func(s *State) error {
		s.Phase = PhaseUp
		return nil
	})
}

// startNodes starts the nodes' processes, connects the clusters, and waits until
// all are healthy.
func (b builder) startNodes(ctx context.Context, s *State, o *Options, nodes int, tell func(string, ...any)) error {
	if s.Bare {
		if err := b.kubelets.startBareNodes(ctx, s); err != nil {
			return err
		}
		waiting := 0
		for _, c := range s.Clusters {
			if !c.Chained {
				waiting += len(c.Nodes)
			}
		}
		if ready := nodes - waiting; ready > 0 {
			tell("%s", count(ready, "Kubernetes node")+verb(ready, " has", " have")+" a network of other CNI plugins, and cluster DNS is available")
		}
		if waiting > 0 {
			tell("%s", count(waiting, "Kubernetes node")+verb(waiting, " waits", " wait")+" for a network")
		}
		return nil
	}
	if err := eachNode(ctx, s, b.startAgent); err != nil {
		return err
	}
	tell("%s", count(nodes, "agent")+verb(nodes, " is", " are")+" healthy")
	if !o.Unconnected && len(s.Clusters) > 1 {
		if err := b.connectAll(ctx, s); err != nil {
			return err
		}
		tell("%d clusters are connected, and every agent watches all of them", len(s.Clusters))
	}
	if s.hasKubernetes() {
		if err := eachCluster(ctx, s, b.kubelets.waitKubernetes); err != nil {
			return err
		}
		tell("%s", count(nodes, "Kubernetes node")+verb(nodes, " is", " are")+" ready, and cluster DNS is available")
	}
	return nil
}

// startClusters starts each cluster's etcd and Kubernetes control plane.
func (b builder) startClusters(ctx context.Context, s *State, tell func(string, ...any)) error {
	g, ctx := errgroup.WithContext(ctx)
	if !s.Bare {
		g.Go(func() error {
			if err := eachCluster(ctx, s, b.kvstores.startKVStore); err != nil {
				return err
			}
			tell("%s", count(len(s.Clusters), "etcd server")+verb(len(s.Clusters), " is", " are")+" ready")
			return nil
		})
	}
	if s.hasKubernetes() {
		g.Go(func() error { return b.fabric.startWorld(ctx, s) })
		g.Go(func() error {
			if err := b.controlPlanes.prepareKubernetes(ctx, s); err != nil {
				return err
			}
			if err := eachCluster(ctx, s, b.controlPlanes.bringUpKubernetes); err != nil {
				return err
			}
			tell("%s", count(len(s.Clusters), "Kubernetes control plane")+verb(len(s.Clusters), " is", " are")+" healthy")
			return nil
		})
	}
	return g.Wait()
}

// progress returns a function that reports steps, with their time since now.
func progress(report func(Event)) func(format string, args ...any) {
	began := time.Now()
	var mu sync.Mutex
	return func(format string, args ...any) {
		if report == nil {
			return
		}
		mu.Lock()
		defer mu.Unlock()
		report(Event{Text: fmt.Sprintf(format, args...), Elapsed: time.Since(began)})
	}
}

func count(n int, noun string) string { return fmt.Sprintf("%d %s%s", n, noun, verb(n, "", "s")) }

func verb(n int, one, many string) string {
	if n == 1 {
		return one
	}
	return many
}

// prepare records the planned resources, and then creates the files and cgroups.
func (b builder) prepare(s *State, o *Options) error {
	mount, err := b.cgroupMount()
	if err != nil {
		return err
	}
	if err := datapath.Check(tunnelhost.ProbeNftables); err != nil {
		return err
	}
	s.CgroupRoot = filepath.Join(mount, b.id)
	if err := b.writeState(s); err != nil {
		return err
	}
	if err := b.installBinary(o.Binary); err != nil {
		return err
	}
	if o.Kubernetes {
		if err := b.installKubernetes(o.KubernetesProgram); err != nil {
			return err
		}
		if err := b.kubelets.writeImages(); err != nil {
			return err
		}
	}
	if err := b.installTools(o.toolDirs); err != nil {
		return err
	}
	if err := b.makeCgroupRoot(s.CgroupRoot); err != nil {
		return err
	}
	if err := os.MkdirAll(b.path(worldName), 0o700); err != nil {
		return err
	}
	for _, c := range s.Clusters {
		for _, dir := range []string{b.path(c.Name, kvstoreName), b.path(c.Name, kvstoreName, "data")} {
			if err := os.MkdirAll(dir, 0o700); err != nil {
				return err
			}
		}
		for _, n := range c.Nodes {
			if err := b.prepareNode(s, c, n, o); err != nil {
				return err
			}
		}
	}
	return nil
}

func (b builder) prepareNode(s *State, c ClusterState, n NodeState, o *Options) error {
	for _, dir := range []string{"state", "pods"} {
		if err := os.MkdirAll(b.path(c.Name, n.Name, dir), 0o700); err != nil {
			return err
		}
	}
	if err := preparePinDir(&c, b.bpffs(c.Name, n.Name)); err != nil {
		return err
	}
	if err := host.MakeCgroup(s.cgroup(plan.CgroupNode(c.Name, n.Name))); err != nil {
		return err
	}
	if o.Kubernetes || c.Chained {
		if err := b.networks.prepareCNI(c, n, o.Bare); err != nil || o.Bare {
			return err
		}
	}
	return b.agents.writeAgentConfig(s, c, n, o)
}

// installBinary copies the program into the bed: the original may be gone while the bed is up, as "go run" removes it.
func (b builder) installBinary(from string) error {
	if from == "" {
		from = "/proc/self/exe"
	}
	if err := os.MkdirAll(b.binDir(), 0o700); err != nil {
		return err
	}
	if err := host.PlaceProgram(from, b.binary()); err != nil {
		return err
	}

	// It is the CNI plugin too, unless the small one is beside it.
	original, _ := filepath.EvalSymlinks(from)
	if plugin := cni.ProgramBeside(original); original != "" && plugin != original {
		return host.PlaceProgram(plugin, b.plugin())
	}
	return nil
}

// makeNetwork creates the underlay and the namespace of every etcd and node.
func (fb *fabric) makeNetwork(ctx context.Context, s *State) error {
	// From the first namespace on, /run/netns stays.
	if err := host.WithNetnsDir(ctx, fb.underlay().makeUnderlay); err != nil {
		return err
	}
	if err := fb.makeSwitches(s); err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(parallel)
	for _, c := range s.Clusters {
		g.Go(func() error {
			return fb.underlay().plug(fb.kvstoreNS(c.Name), c.bridge(), portName(c.Name, kvstoreName),
				c.KVStore.Address)
		})
		for _, n := range c.Nodes {
			g.Go(func() error {
				if ctx.Err() != nil {
					return context.Cause(ctx)
				}
				return fb.underlay().plug(fb.nodeNS(c.Name, n.Name), c.bridge(), portName(c.Name, n.Name),
					n.addresses()...)
			})
		}
	}
	if err := g.Wait(); err != nil || !s.hasKubernetes() {
		return err
	}
	return fb.makeWorld(s)
}

func eachCluster(ctx context.Context, s *State, fn func(context.Context, *State, *ClusterState) error) error {
	g, ctx := errgroup.WithContext(ctx)
	for i := range s.Clusters {
		g.Go(func() error { return fn(ctx, s, &s.Clusters[i]) })
	}
	return g.Wait()
}

func eachNode(ctx context.Context, s *State, fn func(context.Context, *State, *ClusterState, *NodeState) error) error {
	g, ctx := errgroup.WithContext(ctx)
	for i := range s.Clusters {
		c := &s.Clusters[i]
		for j := range c.Nodes {
			g.Go(func() error { return fn(ctx, s, c, &c.Nodes[j]) })
		}
	}
	return g.Wait()
}

// startAgent starts a node's agent for the first time, and waits until it is
// healthy. With Kubernetes it also starts the node's kubelet.
func (b builder) startAgent(ctx context.Context, s *State, c *ClusterState, n *NodeState) error {
	if err := b.agents.admit(ctx, c, n.Name); err != nil {
		return err
	}
	p, err := b.agents.launchAgent(ctx, s, c.Name, n.Name)
	if err != nil {
		return err
	}
	if c.Kubernetes != nil {
		// The kubelet registers the Node, which the agent needs to be healthy. In turn, it
		// needs the agent to connect its pods.
		if err := b.agents.waitAgentResponds(ctx, c.Name, n.Name, p); err != nil {
			return err
		}
		if err := b.kubelets.startKubelet(ctx, s, c, n); err != nil {
			return err
		}
	}
	return b.agents.waitAgent(ctx, c.Name, n.Name, p, 1)
}
