package agent

import (
	"context"
	"log/slog"

	"causeway/agent/internal/inspectkeys"
	"causeway/policy/inspection"
	"causeway/policy/inspection/keyservice"
)

// inspectionPart gets the keys for TLS inspection.
type inspectionPart struct {
	noClose
	cfg         Config
	log         *slog.Logger
	credentials *credentialsPart
	store       *storePart
	kubernetes  *kubernetesPart

	keys *inspectkeys.Keyring
	// secrets is nil with Kubernetes.
	secrets *inspectkeys.Store
}

func (p *inspectionPart) Start(_ context.Context, r *runner) error {
	var source inspection.Source
	switch {
	case p.kubernetes.source == nil:
		p.secrets = &inspectkeys.Store{Etcd: p.store.client, Cluster: p.cfg.Cluster.Name, Node: p.cfg.Node.Name}
		source = p.secrets
	case p.credentials.nodeAPI != nil:
		source = keyservice.Client{Conn: p.credentials.nodeAPI}
	}
	p.keys = inspectkeys.New(source, p.log)
	r.Go(infallible(p.keys.Run))
	if p.secrets != nil {
		p.secrets.Rules = p.keys.Rules
		r.Go(infallible(func(ctx context.Context) { p.secrets.Watch(ctx, p.keys.Refresh) }))
	}
	return nil
}
