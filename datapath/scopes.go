package datapath

import (
	"errors"
	"maps"
	"sync"

	"golang.org/x/sys/unix"

	"causeway/identity"
	"causeway/internal/l4"
)

// Export is something that a peer with a scope may reach: the pods of an
// identity, or a port at this node's addresses.
type Export struct {
	protocol uint8
	number   uint16
}

// ExportPods returns the Export for one of this cluster's identities.
func ExportPods(n identity.Number) Export { return Export{number: uint16(n)} }

// ExportPort returns the Export for a port of this node.
func ExportPort(protocol l4.Protocol, port uint16) Export {
	if protocol == l4.UDP {
		return Export{unix.IPPROTO_UDP, port}
	}
	return Export{unix.IPPROTO_TCP, port}
}

// Exports is a set of exports.
type Exports = map[Export]struct{}

// anyCluster is ANY_CLUSTER in bpf/lib/peer_scope.h.
const anyCluster identity.ClusterID = 0

// ScopeMap limits what peers can reach; see bpf/lib/peer_scope.h. It is safe for
// concurrent use.
type ScopeMap struct {
	mu      sync.Mutex
	scopes  table[uint32, uint64]
	exports table[bpfExportKey, uint8]
	nodes   *table[bpfNodeKey, bpfNode]
	// digests and exported mirror the two maps.
	digests  map[identity.ClusterID]uint64
	exported map[identity.ClusterID]Exports
	hidden   hiddenSockets
	open     openPorts
}

func newScopeMap(
	all *bpfMaps, exports kernelMap, nodes *table[bpfNodeKey, bpfNode],
) (m *ScopeMap, err error) {
	m = &ScopeMap{
		nodes: nodes, digests: map[identity.ClusterID]uint64{},
		exported: map[identity.ClusterID]Exports{},
	}
	m.scopes.m, m.exports.m = all.PeerScopes, exports
	m.hidden.t.m = all.HiddenSockets
	for cluster, digest := range m.scopes.scan(&err) {
		if id := identity.ClusterID(cluster); digest != 0 && id != anyCluster {
			m.digests[id] = digest
		}
	}
	for key := range m.exports.all(&err) {
		m.exportsOf(identity.ClusterID(key.Cluster))[Export{key.Protocol, key.Number}] = struct{}{}
	}
	return m, errors.Join(err, m.open.load(all.OpenPorts))
}

// Scopes returns the map of the peers' export scopes.
func (d *Datapath) Scopes() *ScopeMap { return d.scopes }

func (m *ScopeMap) exportsOf(cluster identity.ClusterID) Exports {
	if m.exported[cluster] == nil {
		m.exported[cluster] = Exports{}
	}
	return m.exported[cluster]
}

// Limit lets a cluster reach only the given exports. digest identifies the scope
// that they derive from, and must not be 0. If complete is false, the exports of
// the same scope that are already in the kernel stay.
func (m *ScopeMap) Limit(
	cluster identity.ClusterID, digest uint64, exports Exports, complete bool,
) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	// The digest is written last: the scope then takes effect with its exports,
	// and a crash cannot leave it beside those of another scope.
	var removeErr, addErr error
	if complete || m.digests[cluster] != digest {
		removeErr = m.removeOthers(cluster, exports)
	}

	have := m.exportsOf(cluster)
	for e := range exports {
		if _, ok := have[e]; ok {
			continue
		}
		if addErr = m.exports.write(e.key(cluster), 1); addErr != nil {
			break
		}
		have[e] = struct{}{}
	}
	return errors.Join(removeErr, addErr, m.setDigest(cluster, digest))
}

// Lift lets a cluster reach everything.
func (m *ScopeMap) Lift(cluster identity.ClusterID) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.lift(cluster)
}

func (m *ScopeMap) lift(cluster identity.ClusterID) error {
	if err := m.setDigest(cluster, 0); err != nil {
		return err
	}
	return m.removeOthers(cluster, nil)
}

// Prune removes the scopes of former peers. A scope stays while the kernel still
// accepts packets from a node of its cluster; pending is then true.
func (m *ScopeMap) Prune(gone func(identity.ClusterID) bool) (pending bool, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	former := maps.Clone(m.digests)
	maps.DeleteFunc(former, func(cluster identity.ClusterID, _ uint64) bool {
		return !gone(cluster)
	})
	if len(former) == 0 {
		return false, nil
	}

	for _, node := range m.nodes.scan(&err) {
		if cluster := identity.ClusterID(node.Cluster); former[cluster] != 0 {
			delete(former, cluster)
			pending = true
		}
	}

	if err != nil {
		return true, err
	}

	for cluster := range former {
		err = errors.Join(err, m.lift(cluster))
	}
	return pending, err
}

func (m *ScopeMap) removeOthers(cluster identity.ClusterID, keep Exports) error {
	for e := range m.exported[cluster] {
		if _, ok := keep[e]; ok {
			continue
		}
		if err := m.exports.del(e.key(cluster)); err != nil {
			return err
		}
		delete(m.exported[cluster], e)
	}
	return nil
}

func (m *ScopeMap) setDigest(cluster identity.ClusterID, digest uint64) error {
	if err := m.scopes.put(uint32(cluster), digest); err != nil {
		return err
	}
	m.digests[cluster] = digest
	if digest == 0 {
		delete(m.digests, cluster)
	}
	return m.scopes.put(uint32(anyCluster), uint64(len(m.digests)))
}

func (e Export) key(cluster identity.ClusterID) bpfExportKey {
	return bpfExportKey{Cluster: uint8(cluster), Protocol: e.protocol, Number: e.number}
}
