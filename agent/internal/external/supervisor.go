package external

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/lb"
)

const (
	// maxPerNode limits a node's forwarders. maxPerNamespace also counts the backends
	// that the node only probes.
	maxPerNode, maxPerNamespace = lb.MaxExternalPerNode, 20
	// drainTime is how long open connections outlive a backend that is no longer
	// listed or ready. It is a pod's default termination grace period.
	drainTime = 30 * time.Second
	// surplusTime is how often a surplus forwarder is checked for connections.
	surplusTime = time.Minute
	// maxProblems limits the Services, and the forwarders, that status names.
	maxProblems = 5
)

var errFull = fmt.Errorf("it has reached the limit of %d external backends, or of %d per namespace: "+
	"add nodes, or list fewer addresses", maxPerNode, maxPerNamespace)

// Pods is the part of pods.Pods that manages forwarders.
type Pods interface {
	PutForwarder(context.Context, identity.Endpoint) (identity.Endpoint, error)
	DeleteForwarder(ctx context.Context, id string) error
	Forwarders() []identity.Endpoint
}

// Config configures a Supervisor.
type Config struct {
	Directory *Directory
	Pods      Pods
	// HostPod is used only with Kubernetes.
	HostPod hostPodFunc
	// Complete is closed once the tables have all of this cluster's rows.
	Complete <-chan struct{}
	// Probe and Connections are tunnel.ProbeAsForwarder and tunnel.ForwardedConnections.
	Probe       func(context.Context, identity.Endpoint, netip.AddrPort) error
	Connections func(identity.Endpoint) (int, error)
	Log         *slog.Logger
}

// Supervisor runs this node's forwarders to external backends.
type Supervisor struct {
	cfg     Config
	dir     *Directory
	listed  listing
	workers map[lb.Name]*worker
	// since has the start of the conditions that held in the last pass.
	since map[condition]time.Time

	mu     sync.Mutex
	failed map[lb.Name]error
}

// condition is a state of a backend that has consequences once it has lasted.
type condition struct {
	name  lb.Name
	state string
}

// NewSupervisor returns a Supervisor. Call Run to start it.
func NewSupervisor(cfg Config) *Supervisor {
	return &Supervisor{
		cfg: cfg, dir: cfg.Directory, workers: map[lb.Name]*worker{}, failed: map[lb.Name]error{},
		listed: listing{dir: cfg.Directory, shared: map[lb.Name]bool{}, backends: map[lb.Name]map[string]lb.Backend{}},
	}
}

// Run follows the tables until ctx is done. The forwarders then keep working.
func (k *Supervisor) Run(ctx context.Context) error {
	defer func() {
		for _, w := range k.workers {
			w.stop()
		}
	}()
	// A shorter list of CIDRs waits for neither etcd nor the API server.
	for name, ep := range k.held() {
		if len(ep.Forwards) == 0 || !contains(k.dir.Allowed, ep.Forwards[0].To.Addr()) {
			k.remove(ctx, name)
		}
	}
	select {
	case <-k.cfg.Complete:
	case <-ctx.Done():
		return nil
	}

	t := k.dir.Tables
	self := k.dir.Cluster.Name
	moved := true
	enabled := func() bool { return len(k.dir.Allowed) > 0 }
	missed := func() { moved = true }
	var due time.Time
	return table.NewFollow(t,
		table.Each(t.Services, k.listed.onService), table.Each(t.Backends, k.listed.onBackend),
		table.While(t.Liveness, enabled, func(l identity.Liveness) { moved = moved || l.Cluster == self }, missed),
		table.While(t.Addresses, enabled, func(a identity.Address) {
			moved = moved || (a.Cluster == self && (identity.IsForwarderName(a.Endpoint) || contains(identity.ForwarderCIDRs, a.Prefix.Addr())))
		}, missed),
	).Run(ctx, func(read statedb.ReadTxn) (time.Time, error) {
		if moved {
			k.dir.notify()
		}
		if enabled() && (k.listed.changed || !time.Now().Before(due)) {
			k.reconcile(ctx, read)
			due = time.Now().Add(probeInterval)
		}
		moved = false
		k.listed.changed = false
		return due, nil
	})
}

// held returns this node's forwarders to external backends.
func (k *Supervisor) held() map[lb.Name]identity.Endpoint {
	held := map[lb.Name]identity.Endpoint{}
	for _, ep := range k.cfg.Pods.Forwarders() {
		if ep.External() {
			held[lb.Name{Namespace: ep.Namespace, Name: ep.Name}] = ep
		}
	}
	return held
}

// pass is one reconciliation.
type pass struct {
	*Supervisor
	read statedb.ReadTxn
	// before is the previous value of since.
	before map[condition]time.Time
	// live lists the nodes that may add forwarders.
	live func() []string
}

func (k *Supervisor) reconcile(ctx context.Context, read statedb.ReadTxn) {
	p := pass{k, read, k.since, sync.OnceValue(func() []string { return k.liveNodes(read) })}
	k.since = map[condition]time.Time{}
	targets := k.listed.targets(read, k.cfg.HostPod)
	held := k.held()
	jobs := map[lb.Name]job{}
	used := map[string]int{}
	full := map[lb.Name]bool{}
	for name, ep := range held {
		t, listed := targets[name]
		delete(targets, name)
		used[name.Namespace]++
		if listed && p.keeps(t, ep) {
			jobs[name] = job{target: t, every: probeInterval}
		} else if listed || !p.drains(name, ep) {
			k.remove(ctx, name)
		}
	}
	for _, name := range slices.SortedFunc(maps.Keys(targets), compareNames) {
		if j, wanted := p.volunteers(targets[name]); !wanted {
			continue
		} else {
			full[name] = len(held) >= maxPerNode || used[name.Namespace] >= maxPerNamespace
			if !full[name] {
				jobs[name] = j
				used[name.Namespace]++
			}
		}
	}
	k.assign(ctx, jobs, full)
}

// lasted records that a condition holds, and returns for how long it has.
func (p pass) lasted(c condition) time.Duration {
	p.since[c] = p.before[c]
	if p.since[c].IsZero() {
		p.since[c] = time.Now()
	}
	return time.Since(p.since[c])
}

// keeps reports whether the forwarder of a listed backend stays.
func (p pass) keeps(t target, ep identity.Endpoint) bool {
	self := p.dir.Node.Name
	// Two nodes without pod CIDRs may have chosen the same IP at once.
	if owner, ok := p.dir.addressIn(p.read, p.dir.Cluster.Name, ep.Address); (ok && owner.Node != self) || len(t.ports) == 0 {
		return false
	}
	surplus := condition{t.name, "surplus"}
	if !isSurplus(self, p.dir.forwarders(p.read, t.name, t.address, t.ports)) || p.lasted(surplus) < surplusTime {
		return true
	}
	delete(p.since, surplus)
	open, err := p.cfg.Connections(ep)
	return err != nil || open > 0
}

// drains reports whether the forwarder of a backend that is no longer listed stays.
func (p pass) drains(name lb.Name, ep identity.Endpoint) bool {
	service := lb.Name{Namespace: ep.Namespace, Name: ep.Labels[serviceLabel]}
	return (p.listed.shared[service] || p.listed.shared[lb.DerivedName(service)]) &&
		p.lasted(condition{name, "unlisted"}) < drainTime
}

// volunteers reports whether this node should try to add a forwarder.
func (p pass) volunteers(t target) (job, bool) {
	if len(t.ports) == 0 || t.onHost {
		return job{target: t, every: probeInterval}, t.onHost
	}
	all := p.dir.forwarders(p.read, t.name, t.address, t.ports)
	if shortage(all) == 0 || !p.dir.isLive(p.read, p.dir.Node.Name) {
		return job{}, false
	}
	after, every := turnOf(p.dir.Node.Name, p.live(), t.name, all)
	return job{t, every, isSilent(all, t.ports)}, p.lasted(condition{t.name, "short"}) >= after
}

func (k *Supervisor) liveNodes(read statedb.ReadTxn) (live []string) {
	nodes := k.dir.Tables.Nodes
	for row := range nodes.Prefix(read, nodes.ByKey(k.dir.Cluster.Name+"/")) {
		if k.dir.isLive(read, row.Object.Name) {
			live = append(live, row.Object.Name)
		}
	}
	return live
}

// assign runs a worker for each job, and no others. full marks the backends that got
// no job for lack of room.
func (k *Supervisor) assign(ctx context.Context, jobs map[lb.Name]job, full map[lb.Name]bool) {
	for name := range k.workers {
		if _, wanted := jobs[name]; !wanted {
			k.dismiss(name)
		}
	}
	for name, j := range jobs {
		if w := k.workers[name]; w != nil {
			w.update(j)
		} else {
			k.workers[name] = startWorker(ctx, &k.cfg, j, func(err error) { k.report(name, err) })
		}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	maps.DeleteFunc(k.failed, func(name lb.Name, err error) bool { return k.workers[name] == nil || err == errFull })
	for name, is := range full {
		if is {
			k.failed[name] = errFull
		}
	}
}

func (k *Supervisor) dismiss(name lb.Name) {
	if w := k.workers[name]; w != nil {
		w.stop()
		delete(k.workers, name)
	}
}

func (k *Supervisor) remove(ctx context.Context, name lb.Name) {
	k.dismiss(name)
	ctx, cancel := context.WithTimeout(ctx, probeInterval) // for releasing its identity
	defer cancel()
	if err := k.cfg.Pods.DeleteForwarder(ctx, name.String()); err != nil {
		k.cfg.Log.Error("failed to remove a forwarder", "forwarder", name, "error", err)
	}
}

func (k *Supervisor) report(name lb.Name, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.failed[name] = err
	if err == nil {
		delete(k.failed, name)
	}
}

// Problems describes the backends that peers do not get, and the forwarders that this
// node cannot run.
func (k *Supervisor) Problems() (problems problem.List) {
	read := k.dir.Tables.DB.ReadTxn()
	for _, service := range k.listed.services() {
		if err := k.dir.Explain(read, service); err != nil {
			name := k.dir.userName(read, service)
			p := problem.New(problem.Export, "service %s: %v", name, err).About(problem.Service, name).Degrading()
			if len(problems) < maxProblems && !slices.Contains(problems, p) {
				problems = append(problems, p)
			}
		}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, name := range slices.SortedFunc(maps.Keys(k.failed), compareNames)[:min(len(k.failed), maxProblems)] {
		problems = append(problems, problem.New(problem.Export,
			"this node cannot run the forwarder %s: %v", name, k.failed[name]).
			About(problem.Object, name).
			Degrading())
	}
	return problems
}
