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
	// Boundaries is nil with Kubernetes.
	Boundaries *boundary.Decisions
}

// Change applies or deletes the Services and ServiceExports in manifests. If any is rejected,
// nothing changes. With dryRun, it only returns what it would do.
func (s *Declarer) Change(ctx context.Context, manifests []byte, deleting, dryRun bool) ([]api.ServiceResult, error) {
	if s.Kubernetes {
		return nil, api.Conflict("%w", errFromKubernetes)
	}

	results, err := s.change(ctx, manifests, deleting, dryRun)
	switch {
	case deleting || dryRun:
	case err == nil:
		s.Refusals.Clear(s.Cluster.Name, table.RefusedApply)
	case api.StatusOf(err) < http.StatusInternalServerError:
		s.Refusals.Add(s.Cluster.Name, table.RefusedApply, err)
	}
	return results, err
}

func (s *Declarer) change(ctx context.Context, manifests []byte, deleting, dryRun bool) ([]api.ServiceResult, error) {
	set, err := manifest.ParseServices(manifests)
	if err != nil {
		return nil, api.Invalid("%w", err)
	}

	// After a conflict, the next attempt finds the earlier transactions done.
	done := map[resultKey]string{}
	for range applyAttempts {
		p := &plan{Declarer: s, done: done}
		if err := p.fill(ctx, set, deleting); err != nil {
			return nil, err
		}

		if !dryRun {
			if err := s.checkPortNames(p.applied); err != nil {
				return nil, err
			}
			err = p.commit(ctx)
		}
		if errors.Is(err, kvstore.ErrConflict) {
			continue
		}
		if err != nil {
			return nil, err
		}

		if !dryRun {
			s.waitProgrammed(ctx, p.applied...)
		}
		s.addMistakes(p.results, p.applied)
		return p.results, nil
	}
	return nil, api.Conflict("too many concurrent changes to these services or their addresses: %w", err)
}

// addMistakes checks the Services as they were applied, which the tables may not have yet.
func (s *Declarer) addMistakes(results []api.ServiceResult, applied []lb.Service) {
	read := s.Tables.DB.ReadTxn()
	find := MistakeFinder(s.Tables, read, identity.NodeName{Cluster: s.Cluster.Name, Node: s.Node})

	mistakes := map[resultKey][]lb.Mistake{}
	for _, service := range applied {
		declared := slices.DeleteFunc(s.Tables.ServicesNamed(read, service.Name), func(other lb.Service) bool {
			return other.Cluster == service.Cluster
		})
		mistakes[resultKey{name: service.Name}] = find(append(declared, service))
	}

	for i, result := range results {
		results[i].Mistakes = mistakes[keyOf(result)]
	}
}

// Delete removes this cluster's declaration of a service. Other clusters'
// declarations are unaffected.
func (s *Declarer) Delete(ctx context.Context, name lb.Name) error {
	if s.Kubernetes {
		return api.Conflict("%w", errFromKubernetes)
	}

	var err error
	for range applyAttempts {
		p := &plan{Declarer: s}
		if err := p.remove(ctx, name); err != nil {
			return err
		}

		err = p.commit(ctx)
		if !errors.Is(err, kvstore.ErrConflict) {
			return err
		}
	}
	return api.Conflict("service %s: too many concurrent changes: %w", name, err)
}

// waitProgrammed waits until this node's kernel has the services' frontends, or
// until a timeout. They are declared either way, and their status shows any
// missing part.
func (s *Declarer) waitProgrammed(ctx context.Context, services ...lb.Service) {
	ctx, cancel := context.WithTimeout(ctx, programTimeout)
	defer cancel()

	for _, service := range services {
		s.waitForFrontends(ctx, service.Name)
	}
}

func (s *Declarer) waitForFrontends(ctx context.Context, name lb.Name) {
	for ctx.Err() == nil {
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
