package policies

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/policy"
)

// kernelSync writes sets in an order that leaves each pod with either its old
// policies or its new ones: it adds rules and peers, switches the pods, and
// later removes unused entries.
type kernelSync struct {
	cfg   Config
	maps  KernelMaps
	nodes map[netip.Addr]identity.Number // as last written
	sets  map[policy.ID]*policy.Set
	index *policy.Index // of the peers of all sets; nil if not written yet
	pods  map[int]installedSubject
	// podCIDRs are those of all nodes, as last written.
	podCIDRs []netip.Prefix
	// inheritedCIDRs are the previous agent's, of nodes that are not listed yet.
	inheritedCIDRs []netip.Prefix
	// setsPublished is true once the table has all sets. Other goroutines read it.
	setsPublished atomic.Bool

	// awaitProxy is that of Policies.Run.
	awaitProxy func()

	// problems is keyed by pod, or by "" for node-wide problems.
	problems   map[string]string
	unenforced map[string]error

	needsGC, peersNeedGC   bool
	lastWrite, gcRequested time.Time
}

type desiredSubject struct {
	identity.Endpoint
	enforced, audited *policy.Set
	scope             datapath.PolicyScope
	// lifelines replaces the node's enforced set if that does not fit.
	lifelines *policy.Set
}

func (tr desiredSubject) isNode() bool { return tr.IfIndex == datapath.NodeLink }

func (tr desiredSubject) String() string {
	if tr.isNode() {
		return "the node"
	}
	return "pod " + tr.ID()
}

// installedSubject is a pod's state in the kernel.
type installedSubject struct {
	identity     identity.Number
	set, audited policy.ID
	scope        datapath.PolicyScope
}

func newKernelSync(cfg Config, m KernelMaps) kernelSync {
	return kernelSync{
		cfg: cfg, maps: m, inheritedCIDRs: m.PodCIDRs(), problems: map[string]string{}, unenforced: map[string]error{},
	}
}

// apply installs the pods' sets. A pod whose set does not fit in the maps has
// all of its traffic denied. With load, it loads the programs even without a set.
func (k *kernelSync) apply(v view, pods []desiredSubject, load bool) {
	if k.problems[""] != "" {
		k.index = nil
	}
	clear(k.problems)
	clear(k.unenforced)
	sets := map[policy.ID]*policy.Set{}
	for _, p := range pods {
		for _, s := range []*policy.Set{p.enforced, p.audited, p.lifelines} {
			if s != nil {
				sets[s.ID] = s
			}
		}
	}
	tunneled := slices.ContainsFunc(pods, func(p desiredSubject) bool { return p.scope.Tunneled })
	if len(sets) == 0 && !tunneled && !load && !k.maps.Loaded() {
		return
	}
	if err := k.maps.Open(); err != nil {
		if load {
			k.problems[""] = "pods can send from other pods' IPs: " + err.Error()
		}
		for _, p := range pods {
			if p.enforced != nil {
				k.markUnenforced(p, err)
			}
		}
		return
	}
	k.putNodes(v)
	for i, p := range pods {
		if p.lifelines != nil && k.putLifelines(p.lifelines) != nil {
			pods[i].lifelines = nil
		}
	}
	k.switchPods(v, pods, k.putSets(v, sets))
	k.requestFrontends()
	k.needsGC = true
	k.lastWrite = time.Now()
}

func (k *kernelSync) putNodes(v view) {
	nodes := v.nodeIdentities()
	if k.nodes != nil && maps.Equal(nodes, k.nodes) {
		return
	}
	k.nodes = nodes
	if err := k.maps.PutNodeAddresses(nodes); err != nil {
		k.nodes, k.problems[""] = nil, "some node addresses are treated as world: "+err.Error()
	}
}

func (k *kernelSync) requestFrontends() {
	if k.cfg.SetPolicyFrontends != nil {
		k.cfg.SetPolicyFrontends(k.maps.NeedsFrontends())
	}
}

func (k *kernelSync) markUnenforced(p desiredSubject, err error) {
	err = fmt.Errorf("the policies of %s are not enforced: %w", p, err)
	k.unenforced[p.ID()], k.problems[p.ID()] = err, err.Error()
}

// putSets writes sets and their peers, and returns the errors by set.
func (k *kernelSync) putSets(v view, sets map[policy.ID]*policy.Set) (failed map[policy.ID]error) {
	failed = map[policy.ID]error{}
	txn := v.DB.WriteTxn(v.Sets)
	for id, s := range sets {
		failed[id] = k.maps.PutSet(s)
		if _, published := get(v, v.Sets, s); !published && failed[id] == nil {
			_, _, failed[id] = v.Sets.Insert(txn, table.NewRow(s))
		}
	}
	txn.Commit()
	k.setsPublished.Store(true)
	maps.DeleteFunc(sets, func(id policy.ID, _ *policy.Set) bool { return failed[id] != nil })
	if err := k.putPeers(v, sets); err != nil {
		k.problems[""] = "policies select more peers than the BPF maps can hold: " + err.Error()
		for id := range sets {
			if k.sets[id] == nil {
				failed[id] = err
				delete(sets, id)
			}
		}
	}
	k.sets = sets
	return failed
}

// putPeers writes the peers of sets to the kernel, if any of them is new.
func (k *kernelSync) putPeers(v view, sets map[policy.ID]*policy.Set) error {
	before := k.index
	if before != nil && maps.EqualFunc(sets, k.sets, func(_, _ *policy.Set) bool { return true }) {
		return nil
	}
	peers := map[policy.ID]policy.Peer{}
	hasNew := before == nil
	for _, s := range sets {
		for id, peer := range s.Peers {
			peers[id], hasNew = peer, hasNew || !before.Has(id)
		}
	}
	k.index = policy.NewIndex(peers)
	k.peersNeedGC = true
	if !hasNew {
		return nil
	}
	return cmp.Or(k.markUnchecked(v, peers, before), k.putAll(v, k.keepPeer))
}

// keepPeer reports whether a peer belongs only to old sets, which pods may
// still be using.
func (k *kernelSync) keepPeer(id policy.ID) bool { return !k.index.Has(id) }

func (k *kernelSync) putAll(v view, keep func(policy.ID) bool) error {
	k.podCIDRs = k.wantedPodCIDRs(v)
	err := cmp.Or(k.maps.PutRanges(k.index, keep), k.maps.PutPodCIDRs(k.index, k.podCIDRs, keep))
	for n, kind := range reserved {
		err = cmp.Or(err, k.maps.PutIdentity(n, k.index.Of(&policy.End{Kind: kind}), keep))
	}
	for ep := range withPrefix(v, v.Endpoints, "") { // Local pods are known even without etcd.
		k.putIdentity(v, identity.Identity{Cluster: v.cluster, Number: ep.Identity, Labels: ep.Labels}, keep)
	}
	for id := range withPrefix(v, v.Identities, "") {
		k.putIdentity(v, *id, keep)
	}
	return err
}

func (k *kernelSync) putIdentity(v view, id identity.Identity, keep func(policy.ID) bool) {
	end := v.pod(id.Cluster, id.Labels)
	if err := k.maps.PutIdentity(id.Number, k.index.Of(&end), keep); err != nil {
		k.problems[""] = "no selector allows the pods of some identities: " + err.Error()
	}
}

func (k *kernelSync) switchPods(v view, pods []desiredSubject, failed map[policy.ID]error) {
	readmit := k.readmitter(pods)
	readmit()
	defer readmit()
	before := k.pods
	k.pods = map[int]installedSubject{}
	var switched []desiredSubject
	awaitProxy := sync.OnceFunc(k.awaitProxy)
	for _, p := range pods {
		s := k.subject(p, failed)
		now := installedSubject{p.Identity, s.Set, s.Audited, s.Scope}
		if before[p.IfIndex] != now {
			if !p.isNode() {
				k.putIdentity(v, identity.Identity{
					Cluster: v.cluster, Number: p.Identity, Labels: p.Labels,
				}, k.keepPeer)
			}
			if s.Proxied {
				awaitProxy() // The first rule that needs the proxy starts it.
			}
			if err := k.maps.Move(s); err != nil {
				k.markUnenforced(p, err)
				continue
			}
			switched = append(switched, p)
		}
		k.pods[p.IfIndex] = now
	}
	for _, p := range switched {
		if err := k.maps.Attach(p.IfIndex); err != nil {
			k.markUnenforced(p, err)
			// It is tried again, and keeps its set on the interfaces that have a program.
			k.pods[p.IfIndex] = installedSubject{identity: p.Identity}
		}
	}
}

func (k *kernelSync) subject(p desiredSubject, failed map[policy.ID]error) datapath.Subject {
	s := datapath.Subject{Endpoint: p.Endpoint, Scope: p.scope}
	if set := p.audited; set != nil && failed[set.ID] != nil {
		k.problems[p.ID()] = fmt.Sprintf("%s is not audited: %v", p, failed[set.ID])
	} else if set != nil {
		s.Audited, s.Proxied = set.ID, set.NeedsProxy()
	}
	if set := p.enforced; set != nil && failed[set.ID] != nil && p.lifelines != nil {
		s.Set = p.lifelines.ID
		k.problems[p.ID()] = fmt.Sprintf("the node has only what is always allowed until it has fewer rules: %v",
			failed[set.ID])
	} else if set != nil && failed[set.ID] != nil && p.isNode() {
		k.markUnenforced(p, failed[set.ID]) // A node that was cut off would never receive a smaller policy.
	} else if set != nil && failed[set.ID] != nil {
		s.Set = policy.ClosedSet
		k.problems[p.ID()] = fmt.Sprintf("pod %s is cut off until it has fewer rules: %v", p.ID(), failed[set.ID])
	} else if set != nil {
		s.Set, s.Proxied = set.ID, s.Proxied || set.NeedsProxy()
	}
	return s
}

// updateIdentities writes the identities that have changed, or whose namespaces
// have.
func (k *kernelSync) updateIdentities(v view, numbers map[identity.Number]bool, namespaces map[policy.Ref]bool) {
	if k.index == nil {
		return
	}
	if len(namespaces) > 0 {
		for id := range withPrefix(v, v.Identities, "") {
			if namespaces[namespaceOf(id.Cluster, id.Labels)] {
				numbers[id.Number] = true
			}
		}
	}
	for n := range numbers {
		if id, ok := get(v, v.Identities, identity.Identity{Number: n}); ok {
			k.putIdentity(v, id, k.keepPeer)
			k.lastWrite = time.Now()
		} else {
			k.needsGC = true
		}
	}
}

const (
	// gcInterval is the minimum time between scans of the maps.
	gcInterval = time.Second
	// packetGrace is longer than the kernel takes to process a packet.
	packetGrace = 5 * time.Millisecond
)

// gc removes unused entries from the maps. It returns when to call it again, or
// the zero time.
func (k *kernelSync) gc(v view) time.Time {
	if !k.needsGC || k.index == nil {
		return time.Time{}
	}
	if k.gcRequested.IsZero() {
		k.gcRequested = time.Now()
	}
	if due := k.gcRequested.Add(gcInterval); time.Now().Before(due) {
		return due
	}
	time.Sleep(time.Until(k.lastWrite.Add(packetGrace)))
	err := errors.Join(k.pruneIdentities(v), k.pruneSets(v))
	k.requestFrontends()
	// Rewriting the peers leaves unused classes, which the next run removes.
	k.needsGC = k.peersNeedGC
	if k.peersNeedGC {
		k.peersNeedGC, err = false, errors.Join(err, k.putAll(v, nil))
	}
	if err != nil {
		k.cfg.Log.Warn("failed to remove unused policy state from the kernel", "error", err)
	}
	k.pruneInheritedCIDRs()
	k.gcRequested = time.Time{}
	return k.gc(v)
}

func (k *kernelSync) pruneIdentities(v view) error {
	synced := map[identity.ClusterID]bool{}
	for id := range 256 { // before the snapshot, so that it has all rows of the synced clusters
		synced[identity.ClusterID(id)] = id != 0 && k.cfg.Mesh.IsSynced(identity.ClusterID(id))
	}
	v.read = v.DB.ReadTxn()
	inUse := map[identity.Number]bool{}
	for id := range withPrefix(v, v.Identities, "") {
		inUse[id.Number] = true
	}
	for _, p := range k.pods {
		inUse[p.identity] = true
	}
	return k.maps.PruneIdentities(func(n identity.Number) bool { return synced[n.Cluster()] && !inUse[n] })
}

func (k *kernelSync) pruneSets(v view) error {
	err := k.maps.Prune(func(ifindex int) bool { _, is := k.pods[ifindex]; return is })
	txn := v.DB.WriteTxn(v.Sets)
	defer txn.Commit()
	for s := range withPrefix(v, v.Sets, "") {
		if k.sets[(*s).ID] == nil {
			err = errors.Join(err, table.Remove(txn, v.Sets, v.Sets.Key(*s)))
		}
	}
	return err
}
