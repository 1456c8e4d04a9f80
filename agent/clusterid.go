package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"causeway/agent/internal/statefile"
	"causeway/clustermesh/ca/caholder"
	"causeway/identity"
	"causeway/kvstore"
)

// ErrRenumbered means that the cluster was assigned a new ID, or the node needs
// a new number. The caller must restart the agent by calling Run again.
var ErrRenumbered = errors.New("the cluster ID has changed")

const (
	// clusterIDFile, in the state directory, holds an assigned ID.
	clusterIDFile = "cluster-id"
	// clusterIDRetry is the interval between attempts to read the cluster ID.
	clusterIDRetry = time.Second
	// startupReadTimeout limits each read of the cluster ID or the node numbers
	// from etcd. After one timeout, a saved ID is used.
	startupReadTimeout = 2 * time.Second
)

// clusterIDPart determines the cluster ID if none is configured, and restarts the
// agent when the ID changes.
type clusterIDPart struct {
	noClose
	cfg   Config
	log   *slog.Logger
	store kvstore.Store

	id identity.ClusterID
	// assigned is true if the ID is not configured.
	assigned bool
}

func (p *clusterIDPart) Start(ctx context.Context, r *runner) error {
	p.id = p.cfg.Cluster.ConfiguredID
	if p.id != 0 {
		return nil
	}
	p.assigned = true
	r.Go(p.watch)
	return p.find(ctx)
}

// find uses the ID in etcd, or the saved one if etcd is unavailable. The first
// node chooses it at random, so that clusters connected later rarely have the
// same ID.
func (p *clusterIDPart) find(ctx context.Context) error {
	saved, err := os.ReadFile(p.file())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	known := err == nil
	for warned := false; ; warned = true {
		attempt, cancel := context.WithTimeout(ctx, startupReadTimeout)
		stored, err := p.stored(attempt, string(saved))
		cancel()
		switch {
		case err == nil:
			return p.use(stored)
		case known:
			return p.use(string(saved))
		case !warned:
			p.log.Warn("cluster.id is not configured, and etcd, which stores it, is not responding yet", "error", err)
		}
		select {
		case <-time.After(clusterIDRetry):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (p *clusterIDPart) file() string { return filepath.Join(p.cfg.StateDir, clusterIDFile) }

func parseClusterID(text string) (identity.ClusterID, error) {
	n, err := strconv.ParseUint(strings.TrimSpace(text), 10, 8)
	if err != nil || n == 0 {
		return 0, fmt.Errorf("the stored cluster ID %.20q is invalid: want 1 to 255", strings.TrimSpace(text))
	}
	return identity.ClusterID(n), nil
}

// use sets and saves the cluster ID.
func (p *clusterIDPart) use(text string) error {
	id, err := parseClusterID(text)
	if err != nil {
		return err
	}
	p.id = id
	_ = statefile.Save(p.file(), []byte(strconv.Itoa(int(id))+"\n")) // stateDirPart reports a failure
	return nil
}

// stored returns the ID assigned in etcd. If there is none, it stores the ID from
// an existing cluster entry, or the saved one, or else a random one.
func (p *clusterIDPart) stored(ctx context.Context, saved string) (string, error) {
	entry, err := p.store.Get(ctx, caholder.ClusterIDKey)
	if err == nil || !errors.Is(err, kvstore.ErrNotFound) {
		return string(entry.Value), err
	}
	chosen := strconv.Itoa(1 + rand.IntN(255))
	if id, err := parseClusterID(saved); err == nil { // etcd has lost it, but peers have not
		chosen = strconv.Itoa(int(id))
	}
	if existing, err := p.store.Get(ctx, identity.ClusterKey); err == nil {
		info, err := identity.DecodeCluster(identity.ClusterKey, existing.Value)
		if err != nil {
			return "", err
		}
		chosen = strconv.Itoa(int(info.ID))
	} else if !errors.Is(err, kvstore.ErrNotFound) {
		return "", err
	}
	if err := p.store.Create(ctx, caholder.ClusterIDKey, []byte(chosen)); err == nil {
		return chosen, nil
	} else if !errors.Is(err, kvstore.ErrConflict) {
		return "", err
	}
	entry, err = p.store.Get(ctx, caholder.ClusterIDKey)
	return string(entry.Value), err
}

// watch stops the agent when the cluster is assigned a new ID.
func (p *clusterIDPart) watch(ctx context.Context) error {
	for batch := range p.store.Watch(ctx, caholder.ClusterIDKey) {
		for _, ev := range batch.Events {
			if ev.Kind == kvstore.EventDelete { // lost with etcd's data, and backups need it
				if _, err := p.stored(ctx, strconv.Itoa(int(p.id))); err != nil {
					p.log.Warn("failed to store the cluster ID again; the next agent to start will", "error", err)
				}
				continue
			}
			id, err := parseClusterID(string(ev.Value))
			if err != nil {
				p.log.Error("keeping the current cluster ID", "error", err)
				continue
			}
			if id != p.id {
				p.log.Warn("the cluster ID has changed; restarting", "before", p.id, "now", id)
				return errors.Join(statefile.Write(p.file(), ev.Value), ErrRenumbered)
			}
		}
	}
	return nil
}

// renumber assigns the cluster another ID, which restarts all of its agents.
func (p *clusterIDPart) renumber(ctx context.Context, id identity.ClusterID) error {
	return caholder.Renumber(ctx, p.store, p.cfg.Cluster.Name, id)
}
