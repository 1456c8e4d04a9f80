package records

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"causeway/clustermesh/peering/internal/hostport"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/codec"
	"causeway/internal/scope"
	"causeway/kvstore"
)

// PeersPrefix has the record of each peer. Only the cluster's own agents can read it.
const PeersPrefix = kvstore.PrivatePrefix + "peers/"

// PeerKey returns the etcd key of a peer's record.
func PeerKey(cluster string) string { return PeersPrefix + cluster }

// EncodePeer returns the stored form of a record.
func EncodePeer(p Peer) []byte {
	p.Since, p.UserExpires, p.Exposed = p.Since.UTC(), p.UserExpires.UTC(), p.Exposed.UTC()
	p.State = storedState(p)
	return Encode(p)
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
		err = CheckPeer(p)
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

func CheckPeer(p Peer) error {
	if err := identity.CheckCluster(p.Cluster); err != nil {
		return err
	}
	switch p.State {
	case Joining, Connected, Left:
	default:
		return fmt.Errorf("state %.40q is not joining, connected or left", p.State)
	}
	if err := hostport.CheckStore(p.StoreEndpoints); err != nil {
		return fmt.Errorf("etcd: %w", err)
	}
	if err := hostport.CheckList(p.Endpoints); err != nil {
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

// Encode marshals a row of strings, numbers and times in this millennium, which
// cannot fail.
func Encode(row any) []byte {
	value, err := json.Marshal(row)
	if err != nil {
		panic(fmt.Sprintf("peering: %T does not marshal: %v", row, err))
	}
	return value
}

// HoldersPrefix contains the data that CA holders publish for agents. Nodes may
// only read it.
const HoldersPrefix = kvstore.PrivatePrefix + "holders/"

// scopedState precedes the stored state of a peer that has a scope. A record that
// has lost its scope is then rejected as damaged, instead of serving the peer
// without limits.
const scopedState = "scoped-"

// storedState returns the state that a record is stored with.
func storedState(p Peer) State {
	if p.Scope.Limited() && p.State != Left {
		return scopedState + p.State
	}
	return p.State
}

// readState reverses storedState.
func readState(p *Peer) error {
	state, scoped := strings.CutPrefix(string(p.State), scopedState)
	if scoped && !p.Scope.Limited() {
		return errors.New("its state requires a scope, but it has none")
	}
	p.State = State(state)
	return CheckScope(p.Scope)
}

// CheckScope rejects a scope that a record cannot hold.
func CheckScope(s scope.Scope) error {
	for _, set := range []scope.Namespaces{s.Export, s.Import} {
		if names, _ := set.Names(); len(names) > scope.MaxNamespaces {
			return fmt.Errorf("the scope lists %d namespaces; the limit is %d", len(names), scope.MaxNamespaces)
		}
	}
	return nil
}
