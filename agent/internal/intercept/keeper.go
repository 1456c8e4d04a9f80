// Package intercept maintains what the datapath needs, besides the address map, to
// encrypt pod traffic within a chained cluster: the other nodes' IPs, and the pod
// IPs that must get no plaintext even if their node is unknown.
//
// It reads the tables of nodes and addresses, and writes none.
package intercept

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/internal/wait"
)

const (
	// holdTime is how long a deleted pod's IP stays closed. A VPC may then give it
	// to another machine.
	holdTime = 2 * time.Minute
	// startInterval is the time between checks until the node is ready, and
	// sweepInterval afterward.
	startInterval = 50 * time.Millisecond
	sweepInterval = 5 * time.Second
	// Every agent lists the Nodes, so the interval grows with their number.
	listInterval        = 15 * time.Second
	listIntervalPerNode = time.Second
)

// Kernel is implemented by datapath.Interceptor.
type Kernel interface {
	Entries() ([]datapath.InterceptEntry, error)
	Put(datapath.InterceptEntry) error
	Delete(datapath.InterceptEntry) error
	Err() error
}

// Config holds the dependencies of a Keeper.
type Config struct {
	Tables *table.Tables
	Kernel Kernel
	Self   identity.Node
	// Declared are the configured pod CIDRs, which hold only pods. Announced returns those in use.
	Declared  []netip.Prefix
	Announced func() []netip.Prefix
	// Complete is closed once the tables have the whole cluster.
	Complete <-chan struct{}
	// ListNodes returns the names of the Kubernetes Nodes. It may be nil.
	ListNodes func(context.Context) ([]string, error)
}

// Keeper is safe for concurrent use.
type Keeper struct {
	cfg    Config
	follow *table.Follow
	ready  chan struct{}

	// applied is in the kernel. added holds the pod IPs that are not, and expires
	// the times at which the deleted ones are removed.
	applied plan
	added   map[netip.Prefix]struct{}
	expires map[netip.Prefix]time.Time
	sweepAt time.Time

	mu       sync.Mutex
	outdated bool // whether to plan again
	listed   []string
	problems problem.List
	err      error
}

// New adopts the previous agent's entries.
func New(cfg Config) (*Keeper, error) {
	entries, err := cfg.Kernel.Entries()
	if err != nil {
		return nil, fmt.Errorf("read the addresses that require encryption: %w", err)
	}
	k := &Keeper{
		cfg: cfg, ready: make(chan struct{}), applied: plan{nodeIPs: map[netip.Addr]netip.Addr{}},
		added: map[netip.Prefix]struct{}{}, expires: map[netip.Prefix]time.Time{},
	}
	for _, e := range entries {
		switch {
		case e.Node.IsValid():
			k.applied.nodeIPs[e.Prefix.Addr()] = e.Node
		case e.Prefix.IsSingleIP():
			k.expires[e.Prefix] = time.Now().Add(holdTime)
		default:
			k.applied.closed = append(k.applied.closed, e.Prefix)
		}
	}
	if cfg.ListNodes == nil {
		k.listed = []string{}
	}
	inputs := []table.Input{table.Each(cfg.Tables.Nodes, k.nodeChanged)}
	if cfg.Self.Numbered() {
		inputs = append(inputs, table.Each(cfg.Tables.Addresses, k.addressChanged))
	}
	k.follow = table.NewFollow(cfg.Tables, inputs...)
	return k, nil
}

// Run keeps the kernel up to date until ctx is done.
func (k *Keeper) Run(ctx context.Context) error { return k.follow.Run(ctx, k.step) }

// WatchNodes looks for Nodes without an agent until ctx is done. It keeps the
// last list while the API server is down.
func (k *Keeper) WatchNodes(ctx context.Context) {
	for ok := k.cfg.ListNodes != nil; ok; {
		attempt, cancel := context.WithTimeout(ctx, listInterval)
		names, err := k.cfg.ListNodes(attempt)
		cancel()
		if err == nil {
			k.mu.Lock()
			k.listed = names
			k.outdated = true
			k.mu.Unlock()
			k.follow.Again()
		}
		ok = wait.Sleep(ctx, max(listInterval, time.Duration(len(names))*listIntervalPerNode))
	}
}

// Wait returns nil once a new pod's traffic would be encrypted.
func (k *Keeper) Wait(ctx context.Context) error {
	select {
	case <-k.ready:
		return k.cfg.Kernel.Err()
	case <-ctx.Done():
		return errors.New("the agent has not loaded the cluster's nodes and pods from etcd yet")
	}
}

// Problems describes the pod traffic that is not encrypted.
func (k *Keeper) Problems() problem.List {
	k.mu.Lock()
	defer k.mu.Unlock()
	all := slices.Clone(k.problems)
	if err := errors.Join(k.err, k.cfg.Kernel.Err()); err != nil {
		all = append(all, problem.New(problem.Encryption,
			"pod traffic within the cluster may not be encrypted until a retry succeeds: %v", err))
	}
	return all
}

func (k *Keeper) nodeChanged(_ statedb.ReadTxn, n identity.Node, gone bool) error {
	if n.Cluster != k.cfg.Self.Cluster {
		return nil
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.outdated = true
	if gone { // The next list shows whether its Node still exists.
		k.listed = slices.DeleteFunc(k.listed, func(name string) bool { return name == n.Name })
	}
	return nil
}

// addressChanged closes an IP while its pod still exists, so that no packet
// escapes when the address map loses it.
func (k *Keeper) addressChanged(_ statedb.ReadTxn, a identity.Address, gone bool) error {
	switch {
	case a.Cluster != k.cfg.Self.Cluster || !a.Prefix.IsSingleIP():
	case gone || a.Identity.Reserved():
		k.expires[a.Prefix] = time.Now().Add(holdTime)
	default:
		k.added[a.Prefix] = struct{}{}
		delete(k.expires, a.Prefix)
	}
	return nil
}

func (k *Keeper) step(statedb.ReadTxn) (again time.Time, _ error) {
	now := time.Now()
	if !wait.IsClosed(k.cfg.Complete) {
		return now.Add(startInterval), nil
	}
	read := k.cfg.Tables.DB.ReadTxn() // The caller's may predate the completion.
	k.mu.Lock()
	defer k.mu.Unlock()
	sweep := !now.Before(k.sweepAt)
	k.err = nil
	if k.outdated || sweep { // A sweep also notices new CIDRs.
		p := k.cluster(read).plan(len(k.applied.closed) > 0)
		k.problems = p.problems()
		k.err = k.apply(p)
		k.outdated = k.err != nil
	}
	k.err = errors.Join(k.err, k.closePodIPs())
	if sweep {
		k.sweepAt, k.err = now.Add(sweepInterval), errors.Join(k.err, k.openExpired(now))
	}
	select {
	case <-k.ready:
	default:
		if k.err != nil || hasPending(read, k.cfg.Tables.Tunnels) || hasPending(read, k.cfg.Tables.Addresses) {
			return now.Add(startInterval), nil
		}
		close(k.ready)
	}
	return k.sweepAt, nil
}

func hasPending[T any](read statedb.ReadTxn, rows table.Table[T]) bool {
	for row := range rows.Unapplied(read) {
		if row.Status().Kind == table.Pending {
			return true
		}
	}
	return false
}

func (k *Keeper) cluster(read statedb.ReadTxn) cluster {
	c := cluster{listed: k.listed, declared: k.cfg.Declared, announced: k.cfg.Announced()}
	nodes := k.cfg.Tables.Nodes
	for row := range nodes.Prefix(read, nodes.ByKey(k.cfg.Self.Cluster+"/")) {
		c.nodes = append(c.nodes, row.Object)
	}
	return c
}

// apply opens CIDRs first and closes them last, because nodes' IPs may be in them.
func (k *Keeper) apply(p plan) error {
	var errs []error
	for _, cidr := range k.applied.closed {
		if !slices.Contains(p.closed, cidr) {
			errs = append(errs, k.cfg.Kernel.Delete(datapath.InterceptEntry{Prefix: cidr}))
		}
	}
	for ip, node := range k.applied.nodeIPs {
		if !p.nodeIPs[ip].IsValid() {
			errs = append(errs, k.cfg.Kernel.Delete(nodeEntry(ip, node)))
		}
	}
	for ip, node := range p.nodeIPs {
		if k.applied.nodeIPs[ip] != node {
			errs = append(errs, k.cfg.Kernel.Put(nodeEntry(ip, node)))
		}
	}
	for _, cidr := range p.closed {
		if !slices.Contains(k.applied.closed, cidr) {
			errs = append(errs, k.cfg.Kernel.Put(datapath.InterceptEntry{Prefix: cidr}))
		}
	}
	err := errors.Join(errs...)
	if err == nil {
		k.applied = p
	}
	return err
}

func (k *Keeper) closePodIPs() error {
	for ip := range k.added {
		if err := k.cfg.Kernel.Put(datapath.InterceptEntry{Prefix: ip}); err != nil {
			return err
		}
	}
	k.added = map[netip.Prefix]struct{}{} // a Go map never shrinks
	return nil
}

func (k *Keeper) openExpired(now time.Time) error {
	for ip, at := range k.expires {
		if now.Before(at) {
			continue
		}
		if err := k.cfg.Kernel.Delete(datapath.InterceptEntry{Prefix: ip}); err != nil {
			return err
		}
		delete(k.expires, ip)
	}
	return nil
}
