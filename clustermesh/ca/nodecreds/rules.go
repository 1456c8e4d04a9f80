package nodecreds

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"causeway/clustermesh/servicestate"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/codec"
	"causeway/internal/iprange"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/lb"
	"causeway/lb/globaldns"
	"causeway/lb/routing/served"
	"causeway/policy"
)

// Rules decides what a cluster's nodes may write. It is a [etcd.Confinement],
// and does no I/O.
type Rules struct{ Cluster string }

const (
	clusterIDKey = private + "cluster-id"
	exporterKey  = private + "exporter/leader"
)

var (
	errNotOwn    = errors.New("it is not this node's")
	errNeedLease = errors.New("a node's own keys need a lease")
	// A node could delete a key by revoking its lease.
	errLeased = errors.New("a key that nodes share must not have a lease")
)

// Owner implements [etcd.Confinement].
func (Rules) Owner(user string) (string, bool) { return pki.NodeOf(user) }

// Authorize implements [etcd.Confinement].
func (r Rules) Authorize(user string, writes []etcd.Write, stored etcd.View) error {
	node, _ := pki.NodeOf(user)
	j := judge{cluster: r.Cluster, writes: writes, stored: stored}
	if value, _ := stored.Peek(grantsPrefix + node); json.Unmarshal(value, &j.Grant) != nil || j.User != user {
		return errors.New("the node's credential is revoked or unknown")
	}
	for _, w := range writes {
		if err := j.check(w); err != nil {
			return fmt.Errorf("node %s may not write %.200q: %w", node, w.Key, err)
		}
	}
	return nil
}

// judge checks the writes of one request.
type judge struct {
	Grant
	cluster string
	writes  []etcd.Write
	stored  etcd.View
}

func (j *judge) check(w etcd.Write) error {
	under := func(prefix string) bool { return strings.HasPrefix(w.Key, prefix) }
	switch owner := ownerByKey(j.cluster, w.Key); {
	case owner != "" && owner != j.Node:
		return errNotOwn
	case w.Key == identity.NodeKey(j.cluster, j.Node) && !w.Delete:
		return errors.Join(own(w), j.nodeEntry(w))
	case owner != "":
		return own(w)
	case under(identity.AddressesPrefix(j.cluster)):
		return errors.Join(own(w), j.address(w))
	case under(identity.NumbersPrefix(j.cluster)):
		return errors.Join(own(w), j.number(w))
	case j.Object != "" && w.Key == exporterKey:
		return j.signed(w)
	case j.Object == "" && under(private+"gateway/"):
		return nil
	case w.Key == globaldns.PublisherKey, j.Object != "" && w.Key == servicestate.PublisherKey:
		return own(w)
	case w.Leased:
		return errLeased
	case under(identity.IDsPrefix(j.cluster)):
		return j.identity(w)
	case under(identity.LabelsPrefix(j.cluster)):
		return j.labels(w)
	case w.Key == identity.ClusterKey && !w.Delete:
		return j.clusterEntry(w)
	case w.Key == clusterIDKey && w.IfAbsent && !w.Delete:
		return j.clusterID(w)
	case w.Key == identity.HeartbeatKey && !w.Delete, j.Object != "" && w.Key == private+"exporter/term" && !w.Delete:
		return j.signed(w)
	case w.Key == identity.DrainKey(j.cluster) && !w.Delete:
		_, err := identity.DecodeDrain(w.Key, w.Value)
		return err
	case w.Key == private+"gossip" && !w.Delete:
		return gossipRing(w)
	case served.ValidKey(w.Key) && (w.Delete || string(w.Value) == served.Value):
		return nil
	case j.Object != "" && under(servicestate.RecordsPrefix):
		return nil
	case under(globaldns.DocumentsPrefix(j.cluster)), j.Object == "" && under(globaldns.DeclarationsPrefix):
		return nil
	case j.configuration(w.Key):
		return nil
	}
	return errors.New("nodes may not change this key")
}

// maxRingSkew is how far ahead a node may date the gossip keys. A rotation must be
// dated later, and peers reject one that is an hour ahead.
const maxRingSkew = 30 * time.Minute

// gossipRing rejects a value that would block later rotations.
func gossipRing(w etcd.Write) error {
	var ring struct {
		At   uint64   `json:"at"`
		Keys [][]byte `json:"keys"`
	}
	if err := codec.Unmarshal(w.Value, &ring); err != nil {
		return err
	}
	if ring.At > uint64(time.Now().Add(maxRingSkew).UnixMilli()) {
		return errors.New("the keys are dated in the future; check the node's clock")
	}
	if slices.ContainsFunc(ring.Keys, func(key []byte) bool { return len(key) != 32 }) {
		return errors.New("a gossip key must have 32 bytes")
	}
	return nil
}

// ownerByKey returns the node that a key names as its writer, or "".
func ownerByKey(cluster, key string) string {
	part := func(prefix string, index, of int) string {
		rest, ok := strings.CutPrefix(key, prefix)
		if !ok || strings.Count(rest, "/") != of-1 {
			return ""
		}
		return strings.Split(rest, "/")[index]
	}
	slice, _, _ := strings.Cut(part(lb.SlicesPrefix(cluster), 2, 3), ".")
	for _, name := range []string{
		part(identity.NodesPrefix(cluster), 0, 1), part(identity.SyncedPrefix(cluster), 0, 1), part(identity.ClaimsPrefix(cluster), 0, 2),
		part(identity.IdentitiesPrefix(cluster)+"refs/", 1, 2), part(private+"policy/nodes/", 0, 1), part(migratedPrefix, 0, 1), slice,
		part(servicestate.NodesPrefix, 0, 1),
	} {
		// Names that start with an underscore are the exporter's.
		if name != "" && name[0] != '_' {
			return name
		}
	}
	return ""
}

// ownerByValue returns the field "node" of a JSON value, or "".
func ownerByValue(value []byte) string {
	var v struct {
		Node string `json:"node"`
	}
	if codec.Unmarshal(value, &v) != nil {
		return ""
	}
	return v.Node
}

// own requires a lease, so that nothing outlives a node.
func own(w etcd.Write) error {
	if !w.Delete && !w.Leased {
		return errNeedLease
	}
	return nil
}

// signed requires a value to name its writer.
func (j *judge) signed(w etcd.Write) error {
	if !w.Delete && ownerByValue(w.Value) != j.Node {
		return errors.New("the value names another node")
	}
	return nil
}

// vacant requires that a key is absent or names this node.
func (j *judge) vacant(w etcd.Write) error {
	if w.IfAbsent || w.IfOwn {
		return nil
	}
	if value, exists := j.stored.Get(w.Key); exists && ownerByValue(value) != j.Node {
		return errNotOwn
	}
	return nil
}

// configuration reports whether a key describes the cluster rather than a node,
// and agents maintain it. On Kubernetes any agent can become the exporter. Without
// Kubernetes, any agent applies Services and policies.
func (j *judge) configuration(key string) bool {
	prefixes := []string{lb.ServicesPrefix(j.cluster), kvstore.Prefix + "clusterips/" + j.cluster + "/", policy.ExportPrefix(j.cluster)}
	if j.Object == "" {
		prefixes = append(prefixes, private+"policy/declared/", private+"policy/keys/", private+"workload-ca-rotation")
	} else {
		prefixes = append(prefixes, private+"policy/declared/mark", private+"policy/declared/"+policy.KindConsent+"/", identity.SyncedKey(j.cluster, identity.ServicesMark))
		if strings.HasPrefix(key, lb.SlicesPrefix(j.cluster)) && lb.OfClusterKey(key) {
			return true
		}
	}
	return slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(key, p) })
}

func (j *judge) nodeEntry(w etcd.Write) error {
	n, err := identity.DecodeNode(w.Key, w.Value)
	if err != nil {
		return err
	}
	if what := claimsOf(n).beyond(j.Claims); what != "" {
		return fmt.Errorf("its credential does not cover the %s", what)
	}
	if n.Numbered() {
		if value, taken := j.stored.Peek(identity.NumberKey(j.cluster, n.Number)); taken && ownerByValue(value) != j.Node {
			return fmt.Errorf("node number %d is another node's", n.Number)
		}
	}
	return j.tunnelKeys(n, w.Key)
}

// tunnelKeys rejects another node's WireGuard key. Readers accept the first entry
// with a key, so a copy could displace that node.
func (j *judge) tunnelKeys(n identity.Node, ownKey string) error {
	if len(n.TunnelKeys) == 0 {
		return nil
	}
	others := j.stored.List(identity.NodesPrefix(j.cluster))
	for _, k := range n.TunnelKeys {
		text := base64.StdEncoding.AppendEncode(nil, k.Key[:])
		for _, e := range others {
			if e.Key == ownKey || !bytes.Contains(e.Value, text) { // Decoding all would be slow.
				continue
			}
			other, _ := identity.DecodeNode(e.Key, e.Value)
			if slices.ContainsFunc(other.TunnelKeys, func(o identity.TunnelKey) bool { return o.Key == k.Key }) {
				return fmt.Errorf("the WireGuard key is node %s's; a cloned node must start with an empty state directory", other.Name)
			}
		}
	}
	return nil
}

// claimsOf returns what a node entry claims.
func claimsOf(n identity.Node) Claims {
	c := Claims{Addresses: []netip.Addr{n.Address}, PodCIDRs: n.PodCIDRs}
	if n.OtherAddress.IsValid() {
		c.Addresses = append(c.Addresses, n.OtherAddress)
	}
	return c
}

func (j *judge) address(w etcd.Write) error {
	ip, err := netip.ParseAddr(strings.TrimPrefix(w.Key, identity.AddressesPrefix(j.cluster)))
	switch {
	case err != nil:
		return err
	case iprange.AnyContains(j.PodCIDRs, netip.PrefixFrom(ip, ip.BitLen())):
		return j.signed(w)
	case w.Delete: // The node's CIDR may have changed.
		return j.vacant(w)
	}
	return fmt.Errorf("the address is outside its pod CIDRs %v", j.PodCIDRs)
}

func (j *judge) number(w etcd.Write) error {
	return errors.Join(j.signed(w), j.vacant(w))
}

// identity lets a node create an identity, and delete one that no node uses.
func (j *judge) identity(w etcd.Write) error {
	if w.Delete {
		n, err := strconv.ParseUint(strings.TrimPrefix(w.Key, identity.IDsPrefix(j.cluster)), 10, 24)
		if err != nil {
			return err
		}
		return j.unused(identity.Number(n))
	}
	i, err := identity.DecodeIdentity(w.Key, w.Value)
	if err != nil {
		return err
	}
	return j.creation(w, i, identity.LabelsKey(j.cluster, i.Labels))
}

// labels is like identity, for the index by labels.
func (j *judge) labels(w etcd.Write) error {
	value := w.Value
	if w.Delete {
		var exists bool
		value, exists = j.stored.Get(w.Key)
		if !exists {
			return nil
		}
	}
	var entry struct {
		ID uint32 `json:"id"`
	}
	if err := codec.Unmarshal(value, &entry); err != nil {
		return err
	}
	if w.Delete {
		return j.unused(identity.Number(entry.ID))
	}
	key := identity.IdentityKey(j.cluster, identity.Number(entry.ID))
	i, err := identity.DecodeIdentity(key, value)
	switch {
	case err != nil:
		return err
	case identity.LabelsKey(j.cluster, i.Labels) != w.Key:
		return errors.New("the key is not the hash of the labels")
	}
	return j.creation(w, i, key)
}

func (j *judge) unused(n identity.Number) error {
	if !j.stored.Empty(identity.RefsPrefix(j.cluster, n)) {
		return errors.New("the identity is in use")
	}
	return nil
}

// creation requires that both keys of an identity are new, and written together.
func (j *judge) creation(w etcd.Write, i identity.Identity, twinKey string) error {
	twin := func(o etcd.Write) bool { return o.Key == twinKey && bytes.Equal(o.Value, w.Value) }
	switch {
	case !w.IfAbsent:
		return errors.New("an identity cannot be changed")
	case w.Branched || !slices.ContainsFunc(j.writes, twin):
		return errors.New("both keys of an identity must be created in one transaction")
	case !j.isClusterID(i.Number.Cluster()):
		return errors.New("the identity belongs to another cluster")
	}
	return nil
}

// isClusterID accepts the assigned ID too, which is newer after a renumbering.
func (j *judge) isClusterID(id identity.ClusterID) bool {
	if text, assigned := j.stored.Peek(clusterIDKey); assigned && string(text) == strconv.Itoa(int(id)) {
		return true
	}
	value, _ := j.stored.Peek(identity.ClusterKey)
	info, err := identity.DecodeCluster(identity.ClusterKey, value)
	return err != nil || info.ID == id
}

func (j *judge) clusterID(w etcd.Write) error {
	id, err := strconv.ParseUint(string(w.Value), 10, 8)
	if err != nil || id == 0 || !j.isClusterID(identity.ClusterID(id)) {
		return errors.New("it is not the cluster's ID")
	}
	return nil
}

// clusterEntry allows changes that follow from the agents' configuration, unless
// readers would then reject another node or its pods.
func (j *judge) clusterEntry(w etcd.Write) error {
	next, err := identity.DecodeCluster(w.Key, w.Value)
	switch {
	case err != nil:
		return err
	case next.Name != j.cluster || !j.isClusterID(next.ID):
		return fmt.Errorf("this etcd belongs to cluster %s, and a node cannot change its name or ID", j.cluster)
	case w.IfAbsent:
		return nil
	}
	value, _ := j.stored.Get(w.Key)
	last, err := identity.DecodeCluster(w.Key, value)
	if err != nil {
		return nil
	}
	for _, p := range last.PodCIDRs {
		if last.ByAddress() && next.ByAddress() && !iprange.AnyContains(next.PodCIDRs, p) {
			return fmt.Errorf("pod CIDR %s cannot be removed", p)
		}
	}
	accepts := func(c identity.ClusterInfo, n identity.Node) error {
		return identity.Channel{Cluster: c.Name, ID: n.ClusterID, PodCIDRs: c.PodCIDRs, ByAddress: c.ByAddress()}.CheckNode(n)
	}
	for _, e := range j.stored.List(identity.NodesPrefix(j.cluster)) {
		if n, err := identity.DecodeNode(e.Key, e.Value); err == nil && n.Name != j.Node && accepts(last, n) == nil {
			if err := accepts(next, n); err != nil {
				return fmt.Errorf("the change would exclude another node: %w", err)
			}
		}
	}
	return nil
}
