package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"causeway/agent/statefile"
	"causeway/identity"
	"causeway/internal/trust/caholder"
	"causeway/kvstore"
)

// ErrRenumbered means that the cluster was assigned a new ID, or the node needs
// a new number. The caller must restart the agent by calling Run again.
var ErrRenumbered = errors.New("the cluster ID has changed")

const (
	// idPause is the interval between attempts to read the cluster ID from
	// etcd, and idPatience the timeout of each. After one timeout, a saved ID
	// is used.
	idPause    = time.Second
	idPatience = 2 * time.Second
)

// findClusterID determines the cluster ID if none is configured. It uses the ID
// in etcd, or the saved one if etcd is unavailable. The first node chooses it
// at random, so that clusters connected later rarely have the same ID.
func (a *agent) findClusterID(ctx context.Context) error {
	if a.cfg.Cluster.ID != 0 {
		return nil
	}
	a.assigned = true
	remembered, err := os.ReadFile(a.clusterIDFile())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	known := err == nil
	for told := false; ; told = true {
		asking, cancel := context.WithTimeout(ctx, idPatience)
		stored, err := a.storedClusterID(asking)
		cancel()
		switch {
		case err == nil:
			return a.setClusterID(stored)
		case known:
			return a.setClusterID(string(remembered))
		case !told:
			a.log.Warn("cluster.id is not configured, and etcd, which stores it, is not responding yet", "error", err)
		}
		select {
		case <-time.After(idPause):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (a *agent) clusterIDFile() string { return filepath.Join(a.cfg.StateDir, "cluster-id") }

func parseClusterID(text string) (identity.ClusterID, error) {
	n, err := strconv.ParseUint(strings.TrimSpace(text), 10, 8)
	if err != nil || n == 0 {
		return 0, fmt.Errorf("the stored cluster ID %.20q is invalid: want 1 to 255", strings.TrimSpace(text))
	}
	return identity.ClusterID(n), nil
}

// setClusterID sets and saves the cluster ID.
func (a *agent) setClusterID(text string) error {
	id, err := parseClusterID(text)
	if err != nil {
		return err
	}
	a.cfg.Cluster.ID, a.own().ID = id, id
	return statefile.Write(a.clusterIDFile(), []byte(strconv.Itoa(int(id))+"\n"))
}

// storedClusterID returns the ID assigned in etcd. If there is none, it stores
// the ID from an existing cluster entry, or else a random one.
func (a *agent) storedClusterID(ctx context.Context) (string, error) {
	store := a.own().Store
	entry, err := store.Get(ctx, caholder.ClusterIDKey)
	if err == nil || !errors.Is(err, kvstore.ErrNotFound) {
		return string(entry.Value), err
	}
	chosen := strconv.Itoa(1 + rand.IntN(255))
	if said, err := store.Get(ctx, identity.ClusterKey); err == nil {
		info, err := identity.DecodeCluster(identity.ClusterKey, said.Value)
		if err != nil {
			return "", err
		}
		chosen = strconv.Itoa(int(info.ID))
	} else if !errors.Is(err, kvstore.ErrNotFound) {
		return "", err
	}
	if err := store.Create(ctx, caholder.ClusterIDKey, []byte(chosen)); err == nil {
		return chosen, nil
	} else if !errors.Is(err, kvstore.ErrConflict) {
		return "", err
	}
	entry, err = store.Get(ctx, caholder.ClusterIDKey)
	return string(entry.Value), err
}

// watchClusterID stops the agent when the cluster is assigned a new ID.
func (a *agent) watchClusterID(ctx context.Context) error {
	if !a.assigned {
		return nil
	}
	for batch := range a.own().Store.Watch(ctx, caholder.ClusterIDKey) {
		for _, ev := range batch.Events {
			if ev.Kind == kvstore.EventDelete {
				continue
			}
			id, err := parseClusterID(string(ev.Value))
			if err != nil {
				a.log.Error("keeping the current cluster ID", "error", err)
				continue
			}
			if id != a.cfg.Cluster.ID {
				a.log.Warn("the cluster ID has changed; restarting", "before", a.cfg.Cluster.ID, "now", id)
				return errors.Join(statefile.Write(a.clusterIDFile(), ev.Value), ErrRenumbered)
			}
		}
	}
	return nil
}

// renumber assigns the cluster another ID, which restarts all of its agents.
func (a *agent) renumber(ctx context.Context, id identity.ClusterID) error {
	return caholder.Renumber(ctx, a.own().Store, a.cfg.Cluster.Name, id)
}
