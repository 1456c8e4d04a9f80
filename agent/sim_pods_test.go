package agent

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/testbed/sim/history"
)

// simRuntime is a node's container runtime, with the worst IPAM that another plugin may
// have: a pod gets the lowest free IP, and the pods start in the opposite order each time.
type simRuntime struct {
	node string

	mu sync.Mutex
	// replicas has the number of pods that should run, by namespace.
	replicas map[string]int
	// generation is part of the pods' names. A reboot keeps those, as Kubernetes does.
	generation int
	reversed   bool
	lastLink   int
}

func newSimRuntime(node string) *simRuntime {
	r := &simRuntime{node: node, replicas: map[string]int{}, lastLink: datapath.NodeLink}
	for _, namespace := range history.Namespaces {
		r.replicas[namespace] = 1
	}
	return r
}

func (r *simRuntime) change(do func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	do()
}

// wanted returns the pods that should run, in the order of their start. Each has an
// interface index that was never used, and no IP.
func (r *simRuntime) wanted() (pods []identity.Endpoint) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, namespace := range history.Namespaces {
		for replica := range r.replicas[namespace] {
			r.lastLink++
			pods = append(pods, identity.Endpoint{
				Namespace: namespace, Name: fmt.Sprintf("web-%s-%d-%d", r.node, r.generation, replica), IfIndex: r.lastLink,
				Labels: identity.Labels{identity.NamespaceLabel: namespace, "app": "web"}, State: identity.EndpointReady,
			})
		}
	}

	if r.reversed {
		slices.Reverse(pods)
	}
	return pods
}

func (m *simMachine) setExtraPod(namespace string, present bool) {
	replicas := 1
	if present {
		replicas++
	}
	m.runtime.change(func() { m.runtime.replicas[namespace] = replicas })
	wait.Notify(m.agent.podsChanged)
}

func (m *simMachine) replacePods() {
	m.runtime.change(func() {
		m.runtime.generation++
		m.runtime.reversed = !m.runtime.reversed
	})
	wait.Notify(m.agent.podsChanged)
}

func (m *simMachine) lowestFreeIP() netip.Addr {
	running := m.kernel.runningPods()
	ip := netip.AddrFrom4([4]byte{10, byte(m.id), m.number, 10})
	for slices.ContainsFunc(running, func(pod identity.Endpoint) bool { return pod.Address == ip }) {
		ip = ip.Next()
	}
	return ip
}

// report is the kubelet's report of the pods that run.
func (m *simMachine) report() {
	if m.world.Kubernetes(m.Cluster) {
		m.world.apiServer.setPods(m.Name, m.kernel.runningPods())
	}
}

func (k *simKernel) runningPods() []identity.Endpoint {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Collect(maps.Values(k.pods))
}

// restorePods gives a new agent the pods that are still running.
func (a *simAgent) restorePods(ctx context.Context) error {
	for _, pod := range a.machine.kernel.runningPods() {
		if _, err := a.identities.allocator.Adopt(ctx, pod.Labels, pod.Identity); err != nil {
			return err
		}
		a.putPod(pod)
	}
	return nil
}

// runPods starts and stops pods as a runtime does.
func (a *simAgent) runPods(ctx context.Context) error {
	for {
		var retry <-chan time.Time
		if err := a.syncPods(ctx); err != nil {
			retry = time.After(3 * time.Second)
		}

		select {
		case <-retry:
		case <-a.podsChanged:
		case <-ctx.Done():
			return nil
		}
	}
}

func (a *simAgent) syncPods(ctx context.Context) error {
	m := a.machine
	k := a.machine.kernel
	wanted := m.runtime.wanted()
	running := k.runningPods()
	has := func(pods []identity.Endpoint, pod identity.Endpoint) bool {
		return slices.ContainsFunc(pods, func(other identity.Endpoint) bool { return other.ID() == pod.ID() })
	}

	for _, pod := range running {
		if !has(wanted, pod) {
			_ = k.write(func() { delete(k.pods, pod.IfIndex) })
			m.report()
			a.removePod(ctx, pod)
		}
	}

	for _, pod := range wanted {
		if has(running, pod) {
			continue
		}
		if err := a.startPod(ctx, pod); err != nil {
			return err
		}
		m.report()
	}
	return nil
}

// admitTimeout is how long the runtime waits for the CNI plugin.
const admitTimeout = 30 * time.Second

// startPod has the steps of the pods package. A pod runs once the agent has admitted it.
func (a *simAgent) startPod(ctx context.Context, pod identity.Endpoint) (err error) {
	pod.Address = a.machine.lowestFreeIP()
	if pod.Identity, err = a.identityFor(ctx, pod.Labels); err != nil {
		return err
	}

	a.putPod(pod)
	if err := a.admitPod(ctx, pod); err != nil {
		a.removePod(ctx, pod)
		return err
	}

	k := a.machine.kernel
	return k.write(func() { k.pods[pod.IfIndex] = pod })
}

// identityFor needs no etcd for labels that are known.
func (a *simAgent) identityFor(ctx context.Context, labels identity.Labels) (identity.Number, error) {
	number, known := a.tables.IdentityOf(a.tables.DB.ReadTxn(), a.cfg.Cluster.Name, labels)
	if known && !a.etcd.Status().Connected {
		return a.identities.allocator.Adopt(ctx, labels, number)
	}
	return a.identities.allocator.Allocate(ctx, labels)
}

func (a *simAgent) admitPod(ctx context.Context, pod identity.Endpoint) error {
	ctx, cancel := context.WithTimeout(ctx, admitTimeout)
	defer cancel()

	if err := a.awaitEndpoint(ctx, pod); err != nil {
		return err
	}
	if err := a.vacate.admit(ctx, pod); err != nil {
		return err
	}
	return a.policies.enforcer.Admit(ctx, pod)
}

func (a *simAgent) awaitEndpoint(ctx context.Context, pod identity.Endpoint) error {
	endpoints := a.tables.Endpoints
	for {
		answers := endpoints.Answers()
		row, _, _ := endpoints.Get(a.tables.DB.ReadTxn(), endpoints.ByKey(pod.ID()))
		if row.Status().Kind == table.Done {
			return nil
		}

		select {
		case <-answers:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (a *simAgent) putPod(pod identity.Endpoint) {
	txn := a.tables.DB.WriteTxn(a.tables.Endpoints)
	defer txn.Commit()
	_, err := table.Put(txn, a.tables.Endpoints, pod, table.Equal)
	a.machine.world.must(err)
}

func (a *simAgent) removePod(ctx context.Context, pod identity.Endpoint) {
	txn := a.tables.DB.WriteTxn(a.tables.Endpoints)
	a.machine.world.must(table.Remove(txn, a.tables.Endpoints, pod.ID()))
	txn.Commit()
	_ = a.identities.allocator.Release(ctx, pod.Labels) // The allocator retries.
}
