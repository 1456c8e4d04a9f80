package policies

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/policy"
)

// kernel writes sets in the order that leaves each pod with its old policies or its new
// ones: rules and peers are added, then pods are moved, and later what is left is removed.
type kernel struct {
	cfg   Config
	maps  kernelMaps
	nodes map[netip.Addr]identity.Number // as last written
	sets  map[policy.ID]*policy.Set
	index *policy.Index // of the peers of all sets; nil: the kernel has not got them
	pods  map[int]placed
	// podCIDRs are those of all nodes, as last written.
	podCIDRs []netip.Prefix
	// told: the table has had all sets. Others read it.
	told atomic.Bool

	// problems are by the pod that they concern, or "".
	problems map[string]string
	unjudged map[string]error

	untidy, peersUntidy bool
	written, tidied     time.Time
}

type wanted struct {
	identity.Endpoint
	enforced, audited *policy.Set
	scope             datapath.PolicyScope
}

func (w wanted) isNode() bool { return w.IfIndex == datapath.NodeLink }

func (w wanted) String() string {
	if w.isNode() {
		return "the node"
	}
	return "pod " + w.ID()
}

// placed is what the kernel has of a pod.
type placed struct {
	identity     identity.Number
	set, audited policy.ID
	scope        datapath.PolicyScope
}

func newKernel(cfg Config, m kernelMaps) kernel {
	return kernel{cfg: cfg, maps: m, problems: map[string]string{}, unjudged: map[string]error{}}
}

// apply gives all pods their sets. One whose set finds no room is closed.
func (k *kernel) apply(v view, pods []wanted) {
	if k.problems[""] != "" {
		k.index = nil
	}
	clear(k.problems)
	clear(k.unjudged)
	sets := map[policy.ID]*policy.Set{}
	for _, p := range pods {
		for _, s := range []*policy.Set{p.enforced, p.audited} {
			if s != nil {
				sets[s.ID] = s
			}
		}
	}
	if len(sets) == 0 && !k.maps.Loaded() {
		return
	}
	if err := k.maps.Open(); err != nil {
		for _, p := range pods {
			if p.enforced != nil {
				k.leaveOpen(p, err)
			}
		}
		return
	}
	k.putNodes(v)
	k.move(v, pods, k.putSets(v, sets))
	k.requestFrontends()
	k.untidy, k.written = true, time.Now()
}

func (k *kernel) putNodes(v view) {
	nodes := v.nodeIdentities()
	if k.nodes != nil && maps.Equal(nodes, k.nodes) {
		return
	}
	k.nodes = nodes
	if err := k.maps.PutNodeAddresses(nodes); err != nil {
		k.nodes, k.problems[""] = nil, "some node addresses are treated as world: "+err.Error()
	}
}

func (k *kernel) requestFrontends() {
	if k.cfg.SetPolicyFrontends != nil {
		k.cfg.SetPolicyFrontends(k.maps.NeedsFrontends())
	}
}

func (k *kernel) leaveOpen(p wanted, err error) {
	err = fmt.Errorf("the policies of %s are not enforced: %w", p, err)
	k.unjudged[p.ID()], k.problems[p.ID()] = err, err.Error()
}

// putSets returns why some are not there.
func (k *kernel) putSets(v view, sets map[policy.ID]*policy.Set) (failed map[policy.ID]error) {
	failed = map[policy.ID]error{}
	txn := v.DB.WriteTxn(v.Sets)
	for id, s := range sets {
		failed[id] = k.maps.PutSet(s)
		if _, told := get(v, v.Sets, s); !told && failed[id] == nil {
			_, _, failed[id] = v.Sets.Insert(txn, table.NewRow(s))
		}
	}
	txn.Commit()
	k.told.Store(true)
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

// putPeers tells the kernel who the peers of sets are, if some are new to it.
func (k *kernel) putPeers(v view, sets map[policy.ID]*policy.Set) error {
	before := k.index
	if before != nil && maps.EqualFunc(sets, k.sets, func(_, _ *policy.Set) bool { return true }) {
		return nil
	}
	peers, news := map[policy.ID]policy.Peer{}, before == nil
	for _, s := range sets {
		for id, peer := range s.Peers {
			peers[id], news = peer, news || !before.Has(id)
		}
	}
	k.index, k.peersUntidy = policy.NewIndex(peers), true
	if !news {
		return nil
	}
	return k.putAll(v, k.stays)
}

// stays tells whether a peer is of sets that pods are leaving.
func (k *kernel) stays(id policy.ID) bool { return !k.index.Has(id) }

func (k *kernel) putAll(v view, stays func(policy.ID) bool) error {
	k.podCIDRs = v.podCIDRs()
	err := cmp.Or(k.maps.PutRanges(k.index, stays), k.maps.PutPodCIDRs(k.index, k.podCIDRs, stays))
	for n, kind := range reserved {
		err = cmp.Or(err, k.maps.PutIdentity(n, k.index.Of(&policy.End{Kind: kind}), stays))
	}
	for ep := range below(v, v.Endpoints, "") { // They are known without the store.
		k.putIdentity(v, identity.Identity{Cluster: v.cluster, Number: ep.Identity, Labels: ep.Labels}, stays)
	}
	for id := range below(v, v.Identities, "") {
		k.putIdentity(v, *id, stays)
	}
	return err
}

func (k *kernel) putIdentity(v view, id identity.Identity, stays func(policy.ID) bool) {
	end := v.pod(id.Cluster, id.Labels)
	if err := k.maps.PutIdentity(id.Number, k.index.Of(&end), stays); err != nil {
		k.problems[""] = "no selector allows the pods of some identities: " + err.Error()
	}
}

func (k *kernel) move(v view, pods []wanted, failed map[policy.ID]error) {
	readmit := k.readmitter(pods)
	readmit()
	defer readmit()
	before := k.pods
	k.pods = map[int]placed{}
	var moved []wanted
	awaitProxy := sync.OnceFunc(k.cfg.AwaitProxy)
	for _, p := range pods {
		s := k.subject(p, failed)
		now := placed{p.Identity, s.Set, s.Audited, s.Scope}
		if before[p.IfIndex] != now {
			if !p.isNode() {
				k.putIdentity(v, identity.Identity{Cluster: v.cluster, Number: p.Identity, Labels: p.Labels}, k.stays)
			}
			if s.Proxied {
				awaitProxy() // The first such rule has it started.
			}
			if err := k.maps.Move(s); err != nil {
				k.leaveOpen(p, err)
				continue
			}
			moved = append(moved, p)
		}
		k.pods[p.IfIndex] = now
	}
	for _, p := range moved {
		if err := k.maps.Attach(p.IfIndex); err != nil {
			k.leaveOpen(p, err)
			delete(k.pods, p.IfIndex)
		}
	}
}

func (k *kernel) subject(p wanted, failed map[policy.ID]error) datapath.Subject {
	s := datapath.Subject{Endpoint: p.Endpoint, Scope: p.scope}
	if set := p.audited; set != nil && failed[set.ID] != nil {
		k.problems[p.ID()] = fmt.Sprintf("%s is not audited: %v", p, failed[set.ID])
	} else if set != nil {
		s.Audited, s.Proxied = set.ID, set.NeedsProxy()
	}
	if set := p.enforced; set != nil && failed[set.ID] != nil && p.isNode() {
		k.leaveOpen(p, failed[set.ID]) // Closed, it would never hear of fewer rules.
	} else if set != nil && failed[set.ID] != nil {
		s.Set = policy.ClosedSet
		k.problems[p.ID()] = fmt.Sprintf("pod %s is cut off until it has fewer rules: %v", p.ID(), failed[set.ID])
	} else if set != nil {
		s.Set, s.Proxied = set.ID, s.Proxied || set.NeedsProxy()
	}
	return s
}

// identify tells the kernel of identities that have changed, or whose namespaces have.
func (k *kernel) identify(v view, numbers map[identity.Number]bool, namespaces map[policy.Ref]bool) {
	if k.index == nil {
		return
	}
	if len(namespaces) > 0 {
		for id := range below(v, v.Identities, "") {
			if namespaces[namespaceOf(id.Cluster, id.Labels)] {
				numbers[id.Number] = true
			}
		}
	}
	for n := range numbers {
		if id, ok := get(v, v.Identities, identity.Identity{Number: n}); ok {
			k.putIdentity(v, id, k.stays)
			k.written = time.Now()
		} else {
			k.untidy = true
		}
	}
}

const (
	// tidyEvery bounds how often all that the kernel has is gone over.
	tidyEvery = time.Second
	// inFlight is longer than the kernel takes for a packet.
	inFlight = 5 * time.Millisecond
)

// tidy removes what is not needed any more, and returns when it wants to be called again.
func (k *kernel) tidy(v view) time.Time {
	if !k.untidy || k.index == nil {
		return time.Time{}
	}
	if k.tidied.IsZero() {
		k.tidied = time.Now()
	}
	if due := k.tidied.Add(tidyEvery); time.Now().Before(due) {
		return due
	}
	time.Sleep(time.Until(k.written.Add(inFlight)))
	err := errors.Join(k.pruneIdentities(v), k.pruneSets(v))
	k.requestFrontends()
	// That leaves classes, for the next time.
	if k.untidy = k.peersUntidy; k.peersUntidy {
		k.peersUntidy, err = false, errors.Join(err, k.putAll(v, nil))
	}
	if err != nil {
		k.cfg.Log.Warn("failed to remove unused policy state from the kernel", "error", err)
	}
	k.tidied = time.Time{}
	return k.tidy(v)
}

func (k *kernel) pruneIdentities(v view) error {
	synced := map[identity.ClusterID]bool{}
	for id := range 256 { // before the look at the tables, which have all of these then
		synced[identity.ClusterID(id)] = id != 0 && k.cfg.Mesh.IsSynced(identity.ClusterID(id))
	}
	v.read = v.DB.ReadTxn()
	there := map[identity.Number]bool{}
	for id := range below(v, v.Identities, "") {
		there[id.Number] = true
	}
	for _, p := range k.pods {
		there[p.identity] = true
	}
	return k.maps.PruneIdentities(func(n identity.Number) bool { return synced[n.Cluster()] && !there[n] })
}

func (k *kernel) pruneSets(v view) error {
	err := k.maps.Prune(func(ifindex int) bool { _, is := k.pods[ifindex]; return is })
	txn := v.DB.WriteTxn(v.Sets)
	defer txn.Commit()
	for s := range below(v, v.Sets, "") {
		if k.sets[(*s).ID] == nil {
			err = errors.Join(err, table.Remove(txn, v.Sets, v.Sets.Key(*s)))
		}
	}
	return err
}
