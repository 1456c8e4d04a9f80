package exports

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/problem"
	"causeway/internal/scope"
	"causeway/internal/wait"
	"causeway/lb"
)

// Kernel is a [datapath.ScopeMap].
type Kernel interface {
	Limit(cluster identity.ClusterID, digest uint64, exports datapath.Exports, complete bool) error
	Lift(cluster identity.ClusterID) error
	SetOpenPorts(ports datapath.Exports, complete bool) error
	Prune(gone func(identity.ClusterID) bool) (pending bool, err error)
	SetHidden(pods []identity.Endpoint, complete bool) error
}

// Config configures a ScopeWriter.
type Config struct {
	Tables *table.Tables
	Node   identity.Node
	Kernel Kernel
	// AgentPorts are open to every peer. On an indirect path, the agents of two
	// clusters reach each other through the tunnel.
	AgentPorts []uint16
	// MayServe reports whether a backend at the node's address may open its port. A tenant's
	// manual EndpointSlice must not. By default, it has to name a pod of its Service's namespace.
	MayServe func(lb.Backend) bool
	// HostPorts, if set, returns the host ports that the tables lack, given the node's endpoints. PodsChanged
	// then returns a channel that is closed when they, or the results of MayServe, may have changed otherwise.
	HostPorts   func([]identity.Endpoint) []HostPort
	PodsChanged func() <-chan struct{}
	// PortsComplete, if set, replaces Complete for the node's open ports. All must be closed.
	PortsComplete []<-chan struct{}
	// Complete is closed once the tables have all of this cluster's rows.
	Complete <-chan struct{}
	// Gone reports whether a cluster is known not to be a peer.
	Gone func(identity.ClusterID) bool
}

// ScopeWriter writes the node's open ports and the peers' export scopes to the kernel.
type ScopeWriter struct {
	cfg Config

	// mu orders the writes of Guard and Run.
	mu      sync.Mutex
	failure problem.Failure
	// applied has the scopes of the last sync, by peer.
	applied map[string]scope.Scope
}

// New returns a ScopeWriter. Call Run to start it.
func New(cfg Config) *ScopeWriter {
	if cfg.MayServe == nil {
		cfg.MayServe = namesPod
	}
	if cfg.PortsComplete == nil {
		cfg.PortsComplete = []<-chan struct{}{cfg.Complete}
	}
	return &ScopeWriter{cfg: cfg}
}

// knowsPorts reports whether all sources of open ports have been read.
func (k *ScopeWriter) knowsPorts() bool {
	return !slices.ContainsFunc(k.cfg.PortsComplete, func(done <-chan struct{}) bool { return !wait.IsClosed(done) })
}

// withAgentPorts adds those to exports.
func (k *ScopeWriter) withAgentPorts(exports datapath.Exports) datapath.Exports {
	for _, port := range k.cfg.AgentPorts {
		exports[datapath.ExportPort(l4.TCP, port)] = struct{}{}
		exports[datapath.ExportPort(l4.UDP, port)] = struct{}{}
	}
	return exports
}

func (k *ScopeWriter) open(v *Inventory, complete bool) error {
	if err := k.cfg.Kernel.SetOpenPorts(k.withAgentPorts(v.Open()), complete); err != nil {
		return fmt.Errorf("the ports that peers reach on this node are not up to date: %w", err)
	}
	return nil
}

// Guard limits a peer at once. Call it after writing the peer's row and before
// adding its nodes, so that the kernel never accepts its packets without the scope.
func (k *ScopeWriter) Guard(peer table.Peer) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.apply(peer, newInventory(k.cfg.Node), false)
}

func (k *ScopeWriter) apply(peer table.Peer, v *Inventory, complete bool) error {
	if peer.Scope.Export.All() {
		return k.cfg.Kernel.Lift(peer.ID)
	}
	exports := k.withAgentPorts(v.Exports(peer.Scope.Export))
	names, only := peer.Scope.Export.Names()
	sum := sha256.Sum256(fmt.Append(nil, names, only))
	if err := k.cfg.Kernel.Limit(peer.ID, binary.BigEndian.Uint64(sum[:])|1, exports, complete); err != nil {
		return fmt.Errorf("the export scope of cluster %s is not fully applied: %w", peer.Name, err)
	}
	return nil
}

// errInputsChanged restarts the loop of Run with other inputs.
var errInputsChanged = errors.New("the first peer or scope was added, or the last one removed")

// Run applies changes until ctx is done. Without a peer it follows only their table.
func (k *ScopeWriter) Run(ctx context.Context) error {
	for {
		if err := k.follow(ctx); !errors.Is(err, errInputsChanged) {
			return err
		}
	}
}

const (
	// retryDelay is the delay until an unfinished sync is repeated.
	retryDelay = time.Second
	// pruneInterval is how often the scopes of former peers are looked for otherwise.
	pruneInterval = time.Minute
)

// needs says what the peers depend on.
type needs struct{ ports, pods bool }

func (k *ScopeWriter) needs(read statedb.ReadTxn) (n needs) {
	for peer := range k.cfg.Tables.Peers.Objects(read) {
		n.ports = true
		n.pods = n.pods || !peer.Scope.Export.All()
	}
	return n
}

func (k *ScopeWriter) inputs(v *Inventory, n needs) []table.Input {
	t := k.cfg.Tables
	inputs := []table.Input{each(t.Peers, func(table.Peer, bool) { v.changed = true })}
	if n.ports {
		inputs = append(inputs, v.portInputs(t)...)
	}
	if n.ports && k.cfg.PodsChanged != nil {
		inputs = append(inputs, table.When(k.cfg.PodsChanged, func(statedb.ReadTxn) error {
			v.changed = true
			return nil
		}))
	}
	if n.ports && k.cfg.HostPorts != nil {
		inputs = append(inputs, each(t.Endpoints, func(identity.Endpoint, bool) { v.changed = true }))
	}
	if n.pods {
		inputs = append(inputs, v.podInputs(t)...)
	}
	return inputs
}

func (k *ScopeWriter) follow(ctx context.Context) error {
	t := k.cfg.Tables
	v := newInventory(k.cfg.Node)
	v.mayServe = k.cfg.MayServe
	needed := k.needs(t.DB.ReadTxn())

	// These are read before the snapshot that they are used with, so they hold for that.
	complete := wait.IsClosed(k.cfg.Complete)
	portsComplete := k.knowsPorts()
	var due time.Time
	return table.NewFollow(t, k.inputs(v, needed)...).Run(ctx, func(read statedb.ReadTxn) (time.Time, error) {
		if !v.changed && time.Now().Before(due) {
			return due, nil
		}
		if k.needs(read) != needed {
			return due, errInputsChanged
		}

		v.changed, due = false, time.Now().Add(pruneInterval)
		if k.cfg.HostPorts != nil {
			v.hostPorts = k.cfg.HostPorts(slices.Collect(t.Endpoints.Objects(read)))
		}
		// At a start, the kernel may have peers that the table still lacks.
		finished := k.sync(read, v, complete, needed.ports && portsComplete)
		if !finished || (needed.pods && !complete) || (needed.ports && !portsComplete) {
			due = time.Now().Add(retryDelay)
		}
		complete = wait.IsClosed(k.cfg.Complete)
		portsComplete = k.knowsPorts()
		return due, nil
	})
}

func (k *ScopeWriter) sync(read statedb.ReadTxn, v *Inventory, complete, portsComplete bool) (finished bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	t := k.cfg.Tables
	if t.Peers.Revision(read) != t.Peers.Revision(t.DB.ReadTxn()) {
		return false // An outdated row must not undo Guard. The change causes another sync.
	}
	errs := []error{k.open(v, portsComplete)}
	k.applied = map[string]scope.Scope{}
	listed := map[identity.ClusterID]bool{}
	var common scope.Namespaces // exported to every peer
	for peer := range t.Peers.Objects(read) {
		listed[peer.ID], common = true, common.Intersect(peer.Scope.Export)
		k.applied[peer.Name] = peer.Scope
		errs = append(errs, k.apply(peer, v, complete))
	}
	errs = append(errs, k.cfg.Kernel.SetHidden(k.podsOutside(read, common), complete))
	pending, err := k.cfg.Kernel.Prune(func(id identity.ClusterID) bool { return !listed[id] && k.cfg.Gone(id) })
	err = errors.Join(append(errs, err)...)
	k.failure.Set(err)
	return err == nil && !pending
}

func (k *ScopeWriter) podsOutside(read statedb.ReadTxn, namespaces scope.Namespaces) (pods []identity.Endpoint) {
	for ep := range k.cfg.Tables.Endpoints.Objects(read) {
		if !namespaces.Has(ep.Namespace) {
			pods = append(pods, ep)
		}
	}
	return pods
}

// Pending returns why the kernel does not have this scope for a peer, or "".
func (k *ScopeWriter) Pending(peer string, want scope.Scope) string {
	k.mu.Lock()
	defer k.mu.Unlock()
	switch err := k.failure.Err(); {
	case err != nil:
		return err.Error()
	case k.applied[peer] != want:
		return "the scope has not reached its datapath"
	}
	return ""
}

// Problems returns the error of the last attempt to write the scopes.
func (k *ScopeWriter) Problems() problem.List {
	return k.failure.Report(func(err error) problem.Problem { return problem.New(problem.NotApplied, "%v", err) })
}
