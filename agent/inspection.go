package agent

import (
	"context"
	"log/slog"

	"causeway/agent/internal/inspectkeys"
	"causeway/identity/nodeapi"
	"causeway/k8s/watch"
	"causeway/kvstore"
	"causeway/policy/inspection"
	"causeway/policy/inspection/keyservice"
)

// inspectionPart gets the keys for TLS inspection.
type inspectionPart struct {
	noClose
	cfg        Config
	log        *slog.Logger
	nodeAPI    *nodeapi.Client
	store      kvstore.Store
	kubernetes *watch.Source

	keys *inspectkeys.Keyring
	// secrets is nil with Kubernetes.
	secrets *inspectkeys.Store
}

func (p *inspectionPart) Start(_ context.Context, r *runner) error {
	var source inspection.Source
	switch {
	case p.kubernetes == nil:
		p.secrets = &inspectkeys.Store{Etcd: p.store, Cluster: p.cfg.Cluster.Name, Node: p.cfg.Node.Name}
		source = p.secrets
	case p.nodeAPI != nil:
		source = keyservice.Client{Conn: p.nodeAPI}
	}
	p.keys = inspectkeys.New(source, p.log)
	r.Go(infallible(p.keys.Run))
	if p.secrets != nil {
		p.secrets.Rules = p.keys.Rules
		r.Go(infallible(func(ctx context.Context) { p.secrets.Watch(ctx, p.keys.Refresh) }))
	}
	return nil
}
