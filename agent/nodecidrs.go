package agent

import (
	"context"
	"sync"
	"time"

	"causeway/internal/problem"
	"causeway/k8s"
	"causeway/k8s/etcdkeeper"
	"causeway/k8s/nodecidrs"
)

// nodeCIDRsPart reports the nodes to which the controller cannot give a pod CIDR.
// Their own agents cannot start.
type nodeCIDRsPart struct {
	noClose
	cfg Config
}

func (p *nodeCIDRsPart) Start(ctx context.Context, r *runner) error {
	k := p.cfg.Kubernetes
	namespace, _ := etcdkeeper.Slots(p.cfg.KVStore.Endpoints)
	if !k.AllocateNodeCIDRs || namespace == "" {
		return nil
	}
	rest, err := k8s.AgentRESTConfig(k.Kubeconfig, k.Context, k.InCluster)
	if err != nil {
		return err
	}
	client, err := nodecidrs.NewClient(rest, namespace)
	if err != nil {
		return err
	}
	var mu sync.Mutex
	var problems problem.List
	var expires time.Time
	r.problems.Register(func() problem.List {
		mu.Lock()
		defer mu.Unlock()
		if time.Now().After(expires) {
			ctx, cancel := context.WithTimeout(ctx, reportTimeout)
			defer cancel()
			expires = time.Now().Add(reportRetry)
			if found, err := client.Problems(ctx); err == nil { // Status reports an unavailable API server.
				problems, expires = found, time.Now().Add(reportTTL)
			}
		}
		return problems
	})
	return nil
}
