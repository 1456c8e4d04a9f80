package peering

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/codec"
	"causeway/internal/scope"
	"causeway/kvstore"
)

// Only the cluster's own agents can read keys under kvstore.PrivatePrefix.

// AuthorityKey has the cluster's CA, with its private key.
const AuthorityKey = kvstore.PrivatePrefix + "ca"

// RingKey has a [StoredRing].
const RingKey = kvstore.PrivatePrefix + "gossip"

// tokensPrefix has the record of each token.
const tokensPrefix = kvstore.PrivatePrefix + "tokens/"

// PeersPrefix has the record of each peer.
const PeersPrefix = kvstore.PrivatePrefix + "peers/"

// PeerKey returns the etcd key of a peer's record.
func PeerKey(cluster string) string { return PeersPrefix + cluster }

// EncodePeer returns the stored form of a record.
func EncodePeer(p Peer) []byte {
	p.Since, p.UserExpires, p.Exposed = p.Since.UTC(), p.UserExpires.UTC(), p.Exposed.UTC()
	p.State = storedState(p)
	return encode(p)
}

// DecodePeer decodes a peer record, and rejects it if it is invalid or does not
// match its key.
func DecodePeer(key string, value []byte) (Peer, error) {
	var p Peer
	name, ok := strings.CutPrefix(key, PeersPrefix)
	if !ok {
		return Peer{}, fmt.Errorf("peer record: key %.100q does not begin with %s", key, PeersPrefix)
	}
	err := codec.Unmarshal(value, &p)
	if err == nil {
		err = readState(&p)
	}
	if err == nil {
		err = checkPeer(p)
	}
	if err == nil { // JSON decodes some times that would make EncodePeer panic.
		p.Since, p.UserExpires, p.Exposed = p.Since.UTC(), p.UserExpires.UTC(), p.Exposed.UTC()
		_, err = json.Marshal(p)
	}
	if err == nil && p.Name() != name {
		err = fmt.Errorf("the value is for cluster %s, which does not match the key", p.Name())
	}
	if err != nil {
		return Peer{}, fmt.Errorf("peer record %.100q: %w", name, err)
	}
	return p, nil
}

func checkPeer(p Peer) error {
	if err := identity.CheckCluster(p.Cluster); err != nil {
		return err
	}
	switch p.State {
	case Joining, Connected, Left:
	default:
		return fmt.Errorf("state %.40q is not joining, connected or left", p.State)
	}
	if err := checkStoreEndpoints(p.StoreEndpoints); err != nil {
		return fmt.Errorf("etcd: %w", err)
	}
	if err := checkEndpoints(p.Endpoints); err != nil {
		return fmt.Errorf("API: %w", err)
	}
	if _, err := pki.ParseCert([]byte(p.Authority)); err != nil {
		return fmt.Errorf("CA: %w", err)
	}
	if _, err := (pki.Pair{Cert: []byte(p.Cert), Key: []byte(p.Key)}).TLS(); err != nil {
		return fmt.Errorf("certificate: %w", err)
	}
	if cluster, ok := pki.ClusterOf(p.User); !ok || cluster != p.Name() {
		return fmt.Errorf("user %.100q does not belong to cluster %s", p.User, p.Name())
	}
	if p.Since.IsZero() || p.UserExpires.IsZero() {
		return errors.New("since or userExpires is missing")
	}
	return errors.Join(checkPath(p), checkChange(p))
}

// checkStoreEndpoints rejects etcd endpoints that are not HOST:PORT, with an
// optional https:// prefix.
func checkStoreEndpoints(endpoints []string) error { return checkEndpoints(storeHostPorts(endpoints)) }

func storeHostPorts(endpoints []string) []string {
	hosts := make([]string, len(endpoints))
	for i, endpoint := range endpoints {
		hosts[i] = strings.TrimPrefix(endpoint, "https://")
	}
	return hosts
}

// TokenRecord is a token's stored metadata. It cannot be used in place of the
// token.
type TokenRecord struct {
	ID      string    `json:"id"`
	Created time.Time `json:"created"`
	Expires time.Time `json:"expires"`
	// Node is the node that created the token.
	Node string `json:"node"`
	// Secret is the SHA-256 of the token's secret.
	Secret   []byte `json:"secret"`
	Isolated bool   `json:"isolated,omitempty"`
	// Scope is the scope that the joining cluster gets in this cluster's record.
	Scope scope.Scope `json:"scope,omitzero"`
	// Widen is as in [TokenOptions].
	Widen bool `json:"widen,omitempty"`
	// For names the only cluster that may use the token. It is set on tokens
	// created for an introduction.
	For string `json:"for,omitempty"`
	// ForAuthority is the fingerprint of that cluster's CA, on tokens of a pairing.
	ForAuthority []byte `json:"forAuthority,omitempty"`
	// Hub is the only cluster through which the token may be used, if any.
	Hub    string    `json:"hub,omitempty"`
	UsedBy string    `json:"usedBy,omitempty"`
	UsedAt time.Time `json:"usedAt,omitzero"`
	// AliasPodIPs rules out real IPs for the joining cluster.
	AliasPodIPs bool `json:"aliasPodIPs,omitempty"`
}

// recordOf returns the stored record for a token.
func recordOf(t Token) TokenRecord {
	sum := sha256.Sum256(t.Secret)
	return TokenRecord{ID: t.ID, Expires: t.Expires, Secret: sum[:], Hub: t.Hub}
}

func tokenKey(id string) string { return tokensPrefix + id }

func encodeTokenRecord(r TokenRecord) []byte {
	r.Created, r.Expires, r.UsedAt = r.Created.UTC(), r.Expires.UTC(), r.UsedAt.UTC()
	return encode(storeToken(r))
}

func decodeTokenRecord(key string, value []byte) (TokenRecord, error) {
	var stored storedToken
	err := codec.Unmarshal(value, &stored)
	r := stored.record()
	switch {
	case err != nil:
	case key != tokenKey(r.ID) || checkID(r.ID) != nil:
		err = errors.New("the value's token does not match the key")
	case len(r.Secret) != sha256.Size:
		err = errors.New("the secret's hash is not SHA-256")
	}
	if err != nil {
		return TokenRecord{}, fmt.Errorf("token record %.100q: %w", strings.TrimPrefix(key, tokensPrefix), err)
	}
	return r, nil
}

// encode marshals a row of strings, numbers and times in this millennium, which
// cannot fail.
func encode(row any) []byte {
	value, err := json.Marshal(row)
	if err != nil {
		panic(fmt.Sprintf("peering: %T does not marshal: %v", row, err))
	}
	return value
}

// Peers are the records of all peers, ordered by name.
type Peers struct {
	List []Peer
	// Lost is true if etcd was wiped or restored from an older backup. The
	// missing records stay in the list, because they were never deleted.
	// Restore writes them back.
	Lost bool
	// Damaged maps the keys of unreadable records to their errors. The list
	// retains the last valid version of each.
	Damaged map[string]error
}

// WatchPeers delivers all peer records, initially and after every change, until
// ctx is done. A slow reader receives only the latest list. The receiver owns
// each list.
func WatchPeers(ctx context.Context, store kvstore.Store) <-chan Peers {
	lists := make(chan Peers)
	go func() {
		defer close(lists)
		w := peersWatch{peers: map[string]Peer{}, damaged: map[string]error{}}
		changes := store.Watch(ctx, PeersPrefix)
		var out chan<- Peers // nil until there is something new to deliver
		listed := false
		for {
			var latest Peers
			if out != nil {
				latest = w.all()
			}
			select {
			case batch, open := <-changes:
				if !open {
					return
				}
				w.apply(batch)
				listed = listed || batch.Listed
				if listed {
					out = lists
				}
			case out <- latest:
				out = nil
				w.lost = false
			}
		}
	}()
	return lists
}

// peersWatch accumulates records from a watch.
type peersWatch struct {
	peers    map[string]Peer
	revision int64
	lost     bool
	damaged  map[string]error
}

func (w *peersWatch) all() Peers {
	list := slices.SortedFunc(maps.Values(w.peers), func(a, b Peer) int { return strings.Compare(a.Name(), b.Name()) })
	return Peers{List: list, Lost: w.lost, Damaged: maps.Clone(w.damaged)}
}

func (w *peersWatch) apply(batch kvstore.Batch) {
	// The revision decreases only if etcd was replaced or restored.
	lost := batch.Listed && batch.Revision < w.revision
	w.revision = batch.Revision
	w.lost = w.lost || lost
	for _, e := range batch.Events {
		delete(w.damaged, e.Key)
		if e.Kind == kvstore.EventDelete {
			if !lost {
				delete(w.peers, e.Key)
			}
			continue
		}
		p, err := DecodePeer(e.Key, e.Value)
		if err != nil {
			w.damaged[e.Key] = err
			continue
		}
		w.peers[e.Key] = p
	}
}
