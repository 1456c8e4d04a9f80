package agent

import (
	"context"
	"sync"
	"time"

	"causeway/agent/internal/problems"
	"causeway/internal/problem"
	"causeway/k8s"
	"causeway/k8s/etcdkeeper"
	"causeway/k8s/etcdkeeper/plan"
	"causeway/observe/api"
)

const (
	// reportTTL is how long the controller's report on etcd is cached, and
	// reportRetry the pause after a failure to read it.
	reportTTL     = time.Second
	reportRetry   = 30 * time.Second
	reportTimeout = time.Second
	// reportMaxAge is the age at which it is ignored. It covers the wait for the peers' reports.
	reportMaxAge = 5 * time.Second
)

// reportMembers adds the controller's report on etcd's members to the status. It is
// in a ConfigMap, because it matters most when etcd is down. The agent reads it only
// on demand, so that idle agents put no load on the API server.
func (p *etcdPart) reportMembers(ctx context.Context, r *runner) error {
	namespace, _ := etcdkeeper.Slots(p.slots)
	if namespace == "" {
		return nil
	}
	k := p.cfg.Kubernetes
	rest, err := k8s.AgentRESTConfig(k.Kubeconfig, k.Context, k.InCluster)
	if err != nil {
		return err
	}
	client, err := etcdkeeper.NewClient(rest, namespace)
	if err != nil {
		return err
	}

	var (
		mu     sync.Mutex
		report plan.Report
		// read is when the report was read, and expires when it is read again.
		read, expires time.Time
	)
	r.api.AddRefresh(func() {
		mu.Lock()
		defer mu.Unlock()
		if time.Now().Before(expires) {
			return
		}

		ctx, cancel := context.WithTimeout(ctx, reportTimeout)
		defer cancel()
		stored, _ := client.Record(ctx) // Status reports an unavailable API server.
		read = time.Now()
		report = plan.Report{}
		expires = read.Add(reportRetry)
		if stored != nil {
			report = stored.Report
			expires = read.Add(reportTTL)
		}
	})

	r.problems.RegisterSection(problems.EtcdMembers, func(s *api.Status) problem.List {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(read) > reportMaxAge {
			return nil
		}
		return problems.OfEtcdMembers(s, report)
	})
	return nil
}
