package agent

import (
	"context"
	"net/http"
	"os"
	"sync/atomic"
	"time"

	"causeway/clustermesh/ca/nodecreds"
	"causeway/identity/pki"
	"causeway/internal/helmvalues"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/observe/api"
)

// renewalPart renews this node's etcd credential, and migrates the node away from
// shared credentials. When the node has new ones, it restarts the agent with
// [nodecreds.ErrChanged].
type renewalPart struct {
	noClose
	cfg     Config
	renewer *nodecreds.Renewer
	store   kvstore.Store

	// mode is the cluster's credential mode, once it has been read.
	mode atomic.Pointer[string]
}

// Start runs the tasks immediately, because later parts wait for etcd, which may
// reject the current credential.
func (p *renewalPart) Start(_ context.Context, r *runner) error {
	r.api.AddToStatus(func(s *api.Status) { s.Credentials = p.status() })
	r.api.AddRoute(api.PathCredentials, p.rejectCommand)
	r.api.AddRoute(api.PathCredentials+"/", p.rejectCommand)

	if p.cfg.nodeCredentials() {
		r.GoNow(func(ctx context.Context) error { return p.renewer.Run(ctx, p.store) })
	}
	r.GoNow(p.watchMode)
	return nil
}

func (p *renewalPart) watchMode(ctx context.Context) error {
	return nodecreds.WatchMode(ctx, p.store, func(mode string) error {
		p.mode.Store(&mode)
		if mode != api.CredentialsMigrating {
			return nil
		}
		return p.migrate(ctx)
	})
}

// migrate takes this node's next step away from shared credentials.
func (p *renewalPart) migrate(ctx context.Context) error {
	for k := p.renewer; k != nil && ctx.Err() == nil; wait.Sleep(ctx, time.Second) {
		if p.cfg.nodeCredentials() {
			if nodecreds.MarkMigrated(ctx, p.store, p.cfg.Node.Name) == nil {
				return nil
			}
		} else if k.Renew(ctx) == nil {
			return nodecreds.ErrChanged
		}
	}
	return nil
}

func (p *renewalPart) status() (out api.OwnCredentials) {
	if mode := p.mode.Load(); mode != nil {
		out.Mode = *mode
	}
	text, _ := os.ReadFile(p.cfg.KVStore.CertFile) // etcd's status reports a missing file
	if cert, err := pki.ParseCert(text); err == nil {
		out.User = cert.Subject.CommonName
		out.Expires = cert.NotAfter
	}
	return out
}

// rejectCommand explains where nodes' credentials are managed.
func (p *renewalPart) rejectCommand(w http.ResponseWriter, _ *http.Request) {
	err := api.Forbidden("a node cannot manage nodes' credentials: " +
		"run this command with --context, or on a machine that runs clustermesh kvstore")
	if p.status().Mode == api.CredentialsShared {
		err = api.Conflict("the nodes of cluster %s share one credential: "+
			"migrate with %v, or without Kubernetes restart clustermesh kvstore with --node-credentials",
			p.cfg.Cluster.Name, helmvalues.Option("node-credentials", ""))
	}
	api.Answer(w, nil, err)
}
