package caholder

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/policy"
)

// ClusterIDKey holds the ID of a cluster whose configuration has none: a number
// from 1 to 255, as text.
const ClusterIDKey = kvstore.PrivatePrefix + "cluster-id"

const (
	// maxRenumberOps bounds the writes of one transaction (kvstore.Store.Txn).
	maxRenumberOps  = 100
	renumberTimeout = 10 * time.Second
)

// Renumber assigns a cluster without peers another ID, which restarts its agents.
// It rewrites the Services, which belong to no node. Identities get new numbers
// when they are next needed.
func Renumber(ctx context.Context, store kvstore.Store, name string, id identity.ClusterID) error {
	stored, err := store.List(ctx, records.PeersPrefix)
	if err != nil {
		return err
	}
	var peers []string
	for _, e := range stored {
		if p, err := records.DecodePeer(e.Key, e.Value); err == nil && p.State != records.Left {
			peers = append(peers, p.Name())
		}
	}
	if len(peers) > 0 {
		return fmt.Errorf("cannot change the cluster ID to %d while the cluster is connected with %s",
			id, strings.Join(peers, ", "))
	}
	return renumber(ctx, store, name, id)
}

func renumber(ctx context.Context, store kvstore.Store, name string, id identity.ClusterID) error {
	services, err := store.List(ctx, kvstore.Prefix+"services/"+name+"/")
	if err != nil {
		return err
	}
	identities, err := store.List(ctx, identity.IdentitiesPrefix(name))
	if err != nil {
		return err
	}
	var ops []kvstore.Op
	for _, e := range services {
		service, err := lb.DecodeService(e.Key, e.Value)
		if err != nil {
			continue // agents ignore it too
		}
		service.ClusterID = uint8(id)
		ops = append(ops, kvstore.Op{Kind: kvstore.OpPut, Key: e.Key, Value: lb.EncodeService(service)})
	}
	for _, e := range identities {
		if !strings.HasPrefix(e.Key, policy.ExportPrefix(name)) && e.Key != identity.DrainKey(name) {
			ops = append(ops, kvstore.Op{Kind: kvstore.OpDelete, Key: e.Key})
		}
	}
	// An agent that calls this restarts as soon as it sees the ID, possibly before the
	// write has returned.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), renumberTimeout)
	defer cancel()
	// The ID is written last, so that restarting agents find entries that match it.
	ops = append(ops, kvstore.Op{Kind: kvstore.OpPut, Key: ClusterIDKey, Value: []byte(strconv.Itoa(int(id)))})
	for len(ops) > 0 {
		n := min(len(ops), maxRenumberOps)
		if err := store.Txn(ctx, nil, ops[:n]); err != nil {
			return fmt.Errorf("assigning cluster ID %d: %w", id, err)
		}
		ops = ops[n:]
	}
	return nil
}
