package table

import (
	"encoding/hex"
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strings"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/lb"
)

// A backend that names a pod counts only while that pod has its IP. Slices may say
// otherwise for minutes, as after a power cut, but a node's address entries come from
// the agent that attaches its pods. This file alone decides which backends count.
// Those are in Tables.Backends and the others in Tables.Stale, so a reader needs no
// check of its own.
//
// A transaction that writes backends, or pods' addresses, must hold both tables. After
// writing addresses, it must call JudgeBackends.
//
// A backend is stale if its IP's entry names another pod (but see mayBeUnattached), or was
// withdrawn and the slice has not listed it anew. It is never stale if the entry names a node,
// or is missing while the node has no census. With a census, a missing entry makes a peer's
// backend stale. A local one must also be in its node's pod CIDRs, or in chained mode be
// listed as departed.

// StaleBackend is a row of the stale table: a backend that a slice lists, but whose
// pod does not have its IP.
type StaleBackend struct {
	lb.Backend
	// Holder is "namespace/name" of the pod that has the IP now, if any.
	Holder string `json:"holder,omitempty"`
	// Withdrawn is true if the pod is known to have lost its address entry.
	Withdrawn bool `json:"withdrawn,omitempty"`
}

// Reason says why the backend is not used.
func (s StaleBackend) Reason() string {
	if s.Holder != "" {
		return fmt.Sprintf("its IP now belongs to pod %s", s.Holder)
	}
	return fmt.Sprintf("node %s has no such pod attached at that IP", s.Node)
}

// Census is a row of the censuses table. It means that a node has published the
// addresses of all pods that it has attached. Write it with PutCensus and DropCensus.
type Census struct {
	identity.NodeName
	// Peer is true for a node of another cluster.
	Peer bool `json:"peer,omitempty"`
	// Departed is as in [identity.NodeMarker].
	Departed []identity.Departure `json:"departed,omitempty"`
}

// addressChange notes that the entry of a pod's IP was written or deleted.
type addressChange struct {
	cluster string
	ip      netip.Addr
	// withdrawn is the pod of a deleted entry.
	withdrawn string
}

// noteAddress is called for each write to the addresses table. old or now may be nil.
func (t *Tables) noteAddress(old, now *Row[identity.Address]) {
	switch {
	case now != nil && now.Object.Endpoint != "":
		t.unjudged = append(t.unjudged, addressChange{cluster: now.Object.Cluster, ip: now.Object.Prefix.Addr()})
	case old != nil && old.Object.Endpoint != "":
		t.unjudged = append(t.unjudged, addressChange{old.Object.Cluster, old.Object.Prefix.Addr(), old.Object.Endpoint})
	}
}

// PutBackend writes a backend that a slice lists.
func PutBackend(txn statedb.WriteTxn, t *Tables, b lb.Backend) error {
	verdict, _ := t.lastVerdict(txn, b)
	stale := t.judge(txn, &verdict)
	return t.file(txn, BackendKey(b), verdict, stale)
}

// PutRecentBackend is PutBackend for a change that Kubernetes has just reported. A first
// listing does not tell how old a backend is.
func PutRecentBackend(txn statedb.WriteTxn, t *Tables, b lb.Backend) error {
	verdict, wasStale := t.lastVerdict(txn, b)
	stale := t.judge(txn, &verdict) && (wasStale || !t.mayBeUnattached(txn, verdict))
	return t.file(txn, BackendKey(b), verdict, stale)
}

// PutCopy writes a copy of a backend of the Service original. It counts if that does.
func PutCopy(txn statedb.WriteTxn, t *Tables, b lb.Backend, original lb.Name) error {
	for _, key := range podIPKeys(b) {
		for s := range t.Stale.objectsOf(txn, t.staleByIP(key), matchPrefix) {
			if s.Service == original && s.Endpoint == b.Endpoint {
				s.Backend = b
				return t.file(txn, BackendKey(b), s, true)
			}
		}
	}
	return t.file(txn, BackendKey(b), StaleBackend{Backend: b}, false)
}

// lastVerdict returns what is known of a backend's pod, and whether it was stale.
func (t *Tables) lastVerdict(txn statedb.ReadTxn, b lb.Backend) (_ StaleBackend, wasStale bool) {
	old, _, had := t.Stale.Get(txn, t.Stale.ByKey(BackendKey(b)))
	wasStale = had && old.Object.Endpoint == b.Endpoint
	return StaleBackend{Backend: b, Withdrawn: wasStale && old.Object.Withdrawn}, wasStale
}

// RemoveBackend removes a backend that its slice no longer lists.
func RemoveBackend(txn statedb.WriteTxn, t *Tables, b lb.Backend) error {
	key := BackendKey(b)
	if err := Remove(txn, t.Stale, key); err != nil {
		return err
	}
	return Remove(txn, t.Backends, key)
}

// JudgeBackends decides again about the backends at the addresses that txn has written.
func JudgeBackends(txn statedb.WriteTxn, t *Tables) error {
	changes := t.unjudged
	t.unjudged = nil
	for _, c := range changes {
		if err := t.judgeWithin(txn, c.cluster, netip.PrefixFrom(c.ip, c.ip.BitLen()), c.withdrawn); err != nil {
			return err
		}
	}
	return nil
}

// PutCensus writes a node's census.
func PutCensus(txn statedb.WriteTxn, t *Tables, c Census) error {
	old, _, had := t.Censuses.Get(txn, t.Censuses.ByKey(c.NodeName.String()))
	if written, err := Put(txn, t.Censuses, c, Equal); err != nil || !written {
		return err
	}

	var affected []netip.Prefix
	departures := c.Departed
	if had {
		departures = slices.Concat(departures, old.Object.Departed)
	} else if node, known := t.KnownNodes(txn).ByName(c.NodeName); known {
		affected = slices.Clone(node.PodCIDRs)
	}
	for _, d := range departures {
		affected = append(affected, netip.PrefixFrom(d.IP, d.IP.BitLen()))
	}

	for _, p := range affected {
		if err := t.judgeWithin(txn, c.Cluster, p, ""); err != nil {
			return err
		}
	}
	return nil
}

// DropCensus removes the census of a node whose agent is gone. Its stale backends stay
// stale, unless its pods are reachable without the agent.
func DropCensus(txn statedb.WriteTxn, t *Tables, node identity.NodeName, reachable bool) error {
	if err := JudgeBackends(txn, t); err != nil {
		return err
	}
	if err := Remove(txn, t.Censuses, node.String()); err != nil {
		return err
	}

	for _, s := range t.StaleOn(txn, node) {
		s.Withdrawn = !reachable
		stale := t.judge(txn, &s)
		if err := t.file(txn, BackendKey(s.Backend), s, stale); err != nil {
			return err
		}
	}
	return nil
}

// judge reports whether a backend is stale, and updates the other fields of s.
func (t *Tables) judge(txn statedb.ReadTxn, s *StaleBackend) (stale bool) {
	s.Holder = ""
	if s.Endpoint == "" {
		return false
	}

	if entry, ok := t.entryAt(txn, s.Cluster, s.Address); ok {
		// An entry without a pod is a node's own IP, which host-network pods share.
		if entry.Endpoint == "" || namesPod(s.Backend, entry.Endpoint) {
			return false
		}
		s.Holder = entry.Endpoint
		return true
	}

	if s.Withdrawn {
		return true
	}

	name := identity.NodeName{Cluster: s.Cluster, Node: s.Node}.String()
	node, _, known := t.Nodes.Get(txn, t.Nodes.ByKey(name))
	census, _, complete := t.Censuses.Get(txn, t.Censuses.ByKey(name))
	switch {
	case !known || !complete:
		return false
	case census.Object.Peer: // Only attached pods are reachable from other clusters.
		return true
	case node.Object.Chained: // The pod may run without being attached.
		return slices.Contains(census.Object.Departed, identity.DepartureOf(s.Endpoint, s.Address))
	}
	// Other IPs are those of the host network, or of a pod's second interface.
	return slices.ContainsFunc(node.Object.PodCIDRs, func(p netip.Prefix) bool { return p.Contains(s.Address) })
}

// namesPod reports whether a backend refers to the pod "namespace/name". A reference in
// a manual slice may omit the namespace, which is then the Service's.
func namesPod(b lb.Backend, pod string) bool {
	return b.Endpoint == pod || (strings.HasPrefix(b.Endpoint, "/") && b.Service.Namespace+b.Endpoint == pod)
}

// mayBeUnattached reports whether a newly listed backend is more recent than the entry
// that contradicts it. In chained mode, pods come and go while their node's agent is down.
func (t *Tables) mayBeUnattached(txn statedb.ReadTxn, s StaleBackend) bool {
	entry, ok := t.entryAt(txn, s.Cluster, s.Address)
	if !ok {
		return false
	}

	name := identity.NodeName{Cluster: entry.Cluster, Node: entry.Node}.String()
	node, _, known := t.Nodes.Get(txn, t.Nodes.ByKey(name))
	census, _, complete := t.Censuses.Get(txn, t.Censuses.ByKey(name))
	liveness, _, probed := t.Liveness.Get(txn, t.Liveness.ByKey(name))
	return known && complete && probed &&
		node.Object.Chained && !census.Object.Peer && liveness.Object.State != identity.NodeAlive
}

func (t *Tables) hasAgent(txn statedb.ReadTxn, b lb.Backend) bool {
	_, known := t.KnownNodes(txn).ByName(identity.NodeName{Cluster: b.Cluster, Node: b.Node})
	return known
}

func (t *Tables) entryAt(txn statedb.ReadTxn, cluster string, ip netip.Addr) (identity.Address, bool) {
	key := addressKey(identity.Address{Cluster: cluster, Prefix: netip.PrefixFrom(ip, ip.BitLen())})
	row, _, ok := t.Addresses.Get(txn, t.Addresses.ByKey(key))
	if !ok {
		return identity.Address{}, false
	}
	return row.Object, true
}

// judgeWithin decides again about the backends in a prefix. withdrawn is the pod whose
// entry has just been deleted there, if any.
func (t *Tables) judgeWithin(txn statedb.WriteTxn, cluster string, p netip.Prefix, withdrawn string) error {
	if !p.IsValid() {
		return nil
	}

	key := ipKey(cluster, p)
	listed := slices.Collect(t.Stale.objectsOf(txn, t.staleByIP(key), matchPrefix))
	if rows := t.Backends.RWTable.(*packedTable[lb.Backend]); !p.IsSingleIP() || rows.hasEntries(txn, t.backendsByIP(key)) {
		for b := range t.Backends.objectsOf(txn, t.backendsByIP(key), matchPrefix) {
			listed = append(listed, StaleBackend{Backend: b})
		}
	}

	for _, s := range listed {
		if !p.Contains(s.Address) {
			continue
		}
		if namesPod(s.Backend, withdrawn) && t.hasAgent(txn, s.Backend) {
			s.Withdrawn = true
		}
		stale := t.judge(txn, &s)
		if err := t.file(txn, BackendKey(s.Backend), s, stale); err != nil {
			return err
		}
	}
	return nil
}

// file writes a backend to one of the two tables, and removes it from the other.
func (t *Tables) file(txn statedb.WriteTxn, key string, s StaleBackend, stale bool) error {
	if stale {
		if _, err := Put(txn, t.Stale, s, Equal); err != nil {
			return err
		}
		return Remove(txn, t.Backends, key)
	}

	if old, _, had := t.Backends.Get(txn, t.Backends.ByKey(key)); had && old.Object.Equal(s.Backend) {
		return nil
	}
	if err := Write(txn, t.Backends, key, s.Backend); err != nil {
		return err
	}
	return Remove(txn, t.Stale, key)
}

// ipKey returns the beginning of the index keys of the IPs in a prefix. Up to three
// bits of the prefix are ignored.
func ipKey(cluster string, p netip.Prefix) string {
	const bitsPerDigit = 4
	family := "/6"
	if p.Addr().Is4() {
		family = "/4"
	}
	return cluster + family + hex.EncodeToString(p.Addr().AsSlice())[:p.Bits()/bitsPerDigit]
}

// podIPKeys indexes the backends that name a pod.
func podIPKeys(b lb.Backend) []string {
	if b.Endpoint == "" || !b.Address.IsValid() {
		return nil
	}
	return []string{ipKey(b.Cluster, netip.PrefixFrom(b.Address, b.Address.BitLen()))}
}

// RemovedBackends returns a number that grows whenever a backend stops counting.
func (t *Tables) RemovedBackends(txn statedb.ReadTxn) uint64 {
	return unwatched(t.Backends.RWTable.(*packedTable[lb.Backend]).read(txn)).deletions
}

// StaleOf lists a service's stale backends in one cluster, or in all if cluster is empty.
func (t *Tables) StaleOf(txn statedb.ReadTxn, cluster string, name lb.Name) []StaleBackend {
	return slices.Collect(t.Stale.objectsOf(txn, t.Stale.ByKey(backendsPrefix(name, cluster)), matchPrefix))
}

// StaleOn lists the stale backends on a node.
func (t *Tables) StaleOn(txn statedb.ReadTxn, node identity.NodeName) []StaleBackend {
	return slices.Collect(t.Stale.objectsOf(txn, t.staleByNode(node.String()), matchEqual))
}

// HasStaleIn reports whether a cluster has a stale backend in a prefix.
func (t *Tables) HasStaleIn(txn statedb.ReadTxn, cluster string, p netip.Prefix) bool {
	if !p.IsValid() {
		return false
	}
	for s := range t.Stale.objectsOf(txn, t.staleByIP(ipKey(cluster, p)), matchPrefix) {
		if p.Contains(s.Address) {
			return true
		}
	}
	return false
}

// ListedFrom is BackendsFrom with the stale backends.
func (t *Tables) ListedFrom(txn statedb.ReadTxn, cluster string, name lb.Name) []lb.Backend {
	listed := t.BackendsFrom(txn, cluster, name)
	for _, s := range t.StaleOf(txn, cluster, name) {
		listed = append(listed, s.Backend)
	}
	return listed
}

// ListedIn is BackendsIn with the stale backends.
func (t *Tables) ListedIn(txn statedb.ReadTxn, cluster string, service lb.Name, slice string) []lb.Backend {
	return append(t.BackendsIn(txn, cluster, service, slice), t.staleIn(txn, cluster, service, slice)...)
}

func (t *Tables) staleIn(txn statedb.ReadTxn, cluster string, service lb.Name, slice string) (stale []lb.Backend) {
	for s := range t.Stale.objectsOf(txn, t.staleBySlice(sliceKey(cluster, service, slice)), matchEqual) {
		stale = append(stale, s.Backend)
	}
	return stale
}

// Listed returns the backend with b's key, whether or not it is stale.
func (t *Tables) Listed(txn statedb.ReadTxn, b lb.Backend) (lb.Backend, bool) {
	key := BackendKey(b)
	if row, _, ok := t.Backends.Get(txn, t.Backends.ByKey(key)); ok {
		return row.Object, true
	}
	if row, _, ok := t.Stale.Get(txn, t.Stale.ByKey(key)); ok {
		return row.Object.Backend, true
	}
	return lb.Backend{}, false
}

// EachListed iterates over all backends, whether or not they are stale.
func (t *Tables) EachListed(txn statedb.ReadTxn) iter.Seq[lb.Backend] {
	return func(yield func(lb.Backend) bool) {
		for b := range t.Backends.Objects(txn) {
			if !yield(b) {
				return
			}
		}
		for s := range t.Stale.Objects(txn) {
			if !yield(s.Backend) {
				return
			}
		}
	}
}
