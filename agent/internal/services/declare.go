package services

import (
	"context"
	"errors"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"causeway/agent/internal/boundary"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/k8s/manifest"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/observe/api"
)

// applyAttempts limits the retries of an apply after another node has
// concurrently changed the same service or taken the same address.
const applyAttempts = 8

// maxApplyOps limits the writes of one apply to one transaction, so that a file
// is applied atomically; see kvstore.Store.Txn.
//
// Each new or changed Service takes a write, and so does each cluster IP that is assigned or
// released.
const maxApplyOps = 128

// programTimeout is how long an apply waits for this node's kernel before it
// responds.
var programTimeout = 2 * time.Second

// Declarer applies and deletes this cluster's services. Services are
// cluster-wide: they are written to etcd, and every node, including this one,
// receives them through its watch.
type Declarer struct {
	Tables  *table.Tables
	Store   kvstore.Store
	Cluster identity.ClusterInfo
	// Node is this node's name.
	Node  string
	Guard lb.Guard
	// Refusals records the latest rejected apply until one succeeds, for users
	// who did not see the response.
	Refusals *table.Refusals
	// Kubernetes is true if services can be declared only through Kubernetes.
	Kubernetes bool
}

// Apply declares the services in manifests. If any is rejected, none is applied.
func (s *Declarer) Apply(ctx context.Context, manifests []byte) ([]api.ServiceResult, error) {
	if s.Kubernetes {
		return nil, api.Conflict("%w", errFromKubernetes)
	}
	results, err := s.applyAll(ctx, manifests)
	switch {
	case err == nil:
		s.Refusals.Clear(s.Cluster.Name, table.RefusedApply)
	case api.StatusOf(err) < http.StatusInternalServerError:
		s.Refusals.Add(s.Cluster.Name, table.RefusedApply, err)
	}
	return results, err
}

func (s *Declarer) applyAll(ctx context.Context, manifests []byte) ([]api.ServiceResult, error) {
	wanted, err := manifest.ParseServices(manifests)
	if err != nil {
		return nil, api.Invalid("%w", err)
	}

	for i := range wanted {
		wanted[i].Cluster, wanted[i].ClusterID = s.Cluster.Name, uint8(s.Cluster.ID)
		now := boundary.Snapshot{Tables: s.Tables, Read: s.Tables.DB.ReadTxn()}
		if err := now.CheckEnforced(&wanted[i].Service); err != nil {
			return nil, api.Conflict("%w", err)
		}
	}

	for range applyAttempts {
		var results []api.ServiceResult
		if results, err = s.tryApply(ctx, wanted); err == nil {
			for _, result := range results {
				s.waitProgrammed(ctx, result.Service)
			}
			s.addMistakes(results, wanted)
			return results, nil
		}
		if !errors.Is(err, kvstore.ErrConflict) {
			return nil, err
		}
	}
	return nil, api.Conflict("too many concurrent changes to these services or their addresses: %w", err)
}

// addMistakes checks the Services as they were applied, which the tables may not have yet.
func (s *Declarer) addMistakes(results []api.ServiceResult, applied []manifest.Declaration) {
	read := s.Tables.DB.ReadTxn()
	find := MistakeFinder(s.Tables, read, identity.NodeName{Cluster: s.Cluster.Name, Node: s.Node})

	for _, d := range applied {
		declared := slices.DeleteFunc(s.Tables.ServicesNamed(read, d.Name), func(other lb.Service) bool {
			return other.Cluster == d.Cluster
		})
		if i := slices.IndexFunc(results, func(r api.ServiceResult) bool { return r.Service == d.Name }); i >= 0 {
			results[i].Mistakes = find(append(declared, d.Service))
		}
	}
}

// tryApply writes the services together with the reservations of their
// addresses, if none has changed meanwhile.
func (s *Declarer) tryApply(
	ctx context.Context, wanted []manifest.Declaration,
) ([]api.ServiceResult, error) {
	p := &plan{Declarer: s}
	for _, service := range wanted {
		if err := p.add(ctx, service); err != nil {
			return nil, err
		}
	}

	switch {
	case len(p.ops) > maxApplyOps:
		return nil, api.Invalid(
			"%d Services need %d writes, but a file is applied in one etcd transaction of at most %d: "+
				"split it into files of at most %d new Services, or %d if they are dual-stack",
			len(wanted), len(p.ops), maxApplyOps, maxApplyOps/2, maxApplyOps/3)
	case len(p.ops) == 0:
		return p.results, nil
	}

	// Conditions have the same limit. An unchanged service can do without one: a
	// concurrent change to it then counts as the later one.
	conds := append(p.conds, p.unchanged...)
	return p.results, s.Store.Txn(ctx, conds[:min(len(conds), maxApplyOps)], p.ops)
}

// Delete removes this cluster's declaration of a service. Other clusters'
// declarations are unaffected.
func (s *Declarer) Delete(ctx context.Context, name lb.Name) error {
	if s.Kubernetes {
		return api.Conflict("%w", errFromKubernetes)
	}
	var err error
	for range applyAttempts {
		err = s.tryDelete(ctx, name)
		if !errors.Is(err, kvstore.ErrConflict) {
			return err
		}
	}
	return api.Conflict("service %s: too many concurrent changes: %w", name, err)
}

func (s *Declarer) tryDelete(ctx context.Context, name lb.Name) error {
	key := lb.ServiceKey(s.Cluster.Name, name)
	entry, err := s.Store.Get(ctx, key)
	if errors.Is(err, kvstore.ErrNotFound) {
		return api.Missing("service %s is not declared in cluster %s", name, s.Cluster.Name)
	}
	if err != nil {
		return err
	}

	p := &plan{Declarer: s}
	if err := p.loadReservations(ctx); err != nil {
		return err
	}

	p.conds = []kvstore.Condition{{Key: key, Revision: entry.Revision}}
	p.ops = []kvstore.Op{{Kind: kvstore.OpDelete, Key: key}}
	p.release(name, nil)
	return s.Store.Txn(ctx, p.conds, p.ops)
}

// waitProgrammed waits until this node's kernel has the service's frontends, or
// until a timeout. The service is declared either way, and its status shows any
// missing part.
func (s *Declarer) waitProgrammed(ctx context.Context, name lb.Name) {
	ctx, cancel := context.WithTimeout(ctx, programTimeout)
	defer cancel()
	for {
		answers := s.Tables.Frontends.Answers()
		_, changed := s.Tables.Frontends.AllWatch(s.Tables.DB.ReadTxn())
		done := true
		any := false
		for _, row := range s.Tables.FrontendsOf(s.Tables.DB.ReadTxn(), name) {
			any = true
			done = done && row.Status().Kind == table.Done
		}
		if done && any {
			return
		}
		select {
		case <-answers:
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

func reservationPrefix(cluster string) string { return kvstore.Prefix + "clusterips/" + cluster + "/" }

func reservationKey(cluster string, ip netip.Addr) string {
	return reservationPrefix(cluster) + ip.String()
}

// errFromKubernetes explains why the local API cannot declare services.
var errFromKubernetes = errors.New("this cluster's services come from Kubernetes: use kubectl apply and kubectl delete")
