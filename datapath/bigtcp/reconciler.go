package bigtcp

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/vishvananda/netlink"

	"causeway/internal/problem"
)

// Repair undoes an external change, now or later. See tunnel.Repairs.Do.
type Repair = func(kind, thing string, repair func() error) bool

// A Reconciler maintains the limits of a node's interfaces and pods. Its methods
// are safe for concurrent use, and act on the calling thread's network
// namespace. It needs no state from earlier agents.
type Reconciler struct {
	cfg Config

	mu    sync.Mutex
	state State
	// applied has the limits that each interface had after the last pass. They
	// tell an external change from a new interface or size.
	applied map[int]limits
	// clean means that the mode is Off and no limit is left to lower.
	clean   bool
	failure problem.Failure // of the last pass
}

// New returns a Reconciler that has not changed anything yet.
func New(cfg Config) *Reconciler {
	return &Reconciler{cfg: cfg, state: State{Reason: "the agent is starting"}}
}

// State returns the result of the last call of Keep.
func (k *Reconciler) State() State {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.state
}

// Problems reports that the last call of Keep left an interface with other limits
// than State implies.
func (k *Reconciler) Problems() problem.List {
	return k.failure.Report(func(err error) problem.Problem {
		first, _, _ := strings.Cut(err.Error(), "\n")
		return problem.New(problem.Datapath, "cannot apply the BIG TCP setting: %s", first).
			Advise("recreate the pod if this persists")
	})
}

// Idle reports whether Keep has nothing more to do.
func (k *Reconciler) Idle() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.clean
}

// Keep decides whether BIG TCP is on, and sets the limits. encrypted describes
// the node's encrypted tunnels in a clause, and is empty if there are none.
func (k *Reconciler) Keep(pods []Pod, encrypted string, repair Repair) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	links, err := list(netlink.LinkList)
	if err != nil {
		return fmt.Errorf("list interfaces: %w", err)
	}
	paths, err := survey(links, k.cfg.Tunnel)
	if err != nil {
		return err
	}
	p := pass{links: links, tunnel: k.cfg.Tunnel, paths: paths, before: k.applied, applied: map[int]limits{}, repair: repair}
	state := decide(k.cfg, paths, encrypted)
	// Pods are raised last and lowered first, so that their packets always fit.
	if state.Size != 0 {
		if err := p.setNode(state.Size); err != nil {
			state = State{Reason: err.Error()}
			links, err := list(netlink.LinkList)
			if err != nil {
				return fmt.Errorf("list interfaces: %w", err)
			}
			p.links = links
		}
	}
	err = p.setPods(pods, cmp.Or(state.Size, legacySize))
	if state.Size == 0 {
		err = errors.Join(err, p.setNode(legacySize))
	}
	k.state = state
	k.applied = p.applied
	k.clean = k.cfg.Mode == Off && err == nil
	k.failure.Set(err)
	return err
}

// Add gives a new pod the current size before it starts.
func (k *Reconciler) Add(pod Pod) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.state.Size == 0 {
		return nil
	}
	host, err := netlink.LinkByIndex(pod.Index)
	if err != nil || podHas(host, k.state.Size) {
		return err
	}
	return setPod(host, pod.NetNS, k.state.Size)
}

// Remove restores the limits of the foreign interfaces in the calling thread's
// network namespace, to uninstall a node.
func Remove() error {
	links, err := list(netlink.LinkList)
	if err != nil {
		return fmt.Errorf("list interfaces: %w", err)
	}
	p := pass{links: links, applied: map[int]limits{}}
	return p.setNode(legacySize)
}

// A pass sets the limits of a snapshot of the node's interfaces.
type pass struct {
	links           []netlink.Link
	tunnel          int
	paths           paths
	before, applied map[int]limits
	repair          Repair
}

// setNode sets the VXLAN device and the uplinks that can take a size, and
// restores all other foreign interfaces.
func (p *pass) setNode(size int) (errs error) {
	fitting := map[int]bool{p.tunnel: p.paths.tunnel >= size}
	for _, u := range p.paths.uplinks {
		fitting[u.index] = u.limit >= size
	}
	for _, link := range p.links {
		have := limitsOf(link)
		index := link.Attrs().Index
		size := size
		if !fitting[index] {
			size = legacySize
		}
		want := have.foreign(size)
		if index == p.tunnel {
			want = have.all(size)
		} else if isOwn(link) {
			continue
		}
		errs = errors.Join(errs, p.set(link, want, have == want, func() error { return want.set(&netlink.Handle{}, link) }))
	}
	return errs
}

func (p *pass) setPods(pods []Pod, size int) (errs error) {
	paths := make(map[int]string, len(pods))
	for _, pod := range pods {
		paths[pod.Index] = pod.NetNS
	}
	for _, link := range p.links {
		if path, ok := paths[link.Attrs().Index]; ok && isOwn(link) {
			errs = errors.Join(errs, p.set(link, limitsOf(link).all(size), podHas(link, size), func() error { return setPod(link, path, size) }))
		}
	}
	return errs
}

// set calls write unless the interface is right already. If it was right in the
// last pass, that is a repair, which is counted and rate-limited.
func (p *pass) set(link netlink.Link, want limits, right bool, write func() error) error {
	a := link.Attrs()
	switch {
	case right:
	case p.before[a.Index] == want && want[0] > legacySize:
		p.repair("link", "the BIG TCP limit of interface "+a.Name, write)
	default:
		if err := write(); err != nil {
			return err
		}
	}
	p.applied[a.Index] = want
	return nil
}
