package agent

import (
	"context"
	"fmt"
	"os"
	"time"

	"causeway/clustermesh/ca/caholder"
	"causeway/clustermesh/peering"
	"causeway/identity"
	"causeway/identity/pki"
)

// nodeConfig returns the callbacks through which a CA holder and other nodes
// use this agent.
func (p *peeringPart) nodeConfig() (*peering.NodeConfig, error) {
	started := time.Now()
	node := &peering.NodeConfig{
		Members: p.members,
		Lookup: func(name identity.NodeName) (identity.Node, bool) {
			row, _, ok := p.tables.Nodes.Get(p.tables.DB.ReadTxn(), p.tables.Nodes.ByKey(name.String()))
			if !ok {
				return identity.Node{}, false
			}
			return row.Object, true
		},
		Describe: func(context.Context) peering.Description {
			_, problems := p.channels.Own().State(p.refusals, started)
			return peering.Description{Assigned: p.idAssigned, Problems: problems.Messages()}
		},
		RingApplied: p.keyring.AwaitApplied, SealSecret: p.setSealSecret,
	}
	if !p.cfg.nodeCredentials() {
		return node, nil
	}
	text, err := os.ReadFile(p.cfg.KVStore.CAFile)
	if err != nil {
		return nil, fmt.Errorf("read the CA certificate: %w", err)
	}
	ca, err := pki.ParseCert(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", p.cfg.KVStore.CAFile, err)
	}
	node.Credentials, err = peering.NewNodeCredentials(p.cfg.Node.Name, p.signingKey, ca)
	return node, err
}

// caHolderRoutes returns the routes of the commands that need the CA key.
func (p *peeringPart) caHolderRoutes() caholder.Routes {
	started := time.Now()
	return caholder.Routes{
		Peering: p.service, Store: p.backups(), Access: p.service.Decisions, Elsewhere: p.caHolderHint(), Now: p.clock.Now,
		SetPath: p.service.SetPath, SetRelay: p.service.SetRelay, EditScope: p.service.EditScope,
		Problems: func() []string {
			_, problems := p.channels.Own().State(p.refusals, started)
			return problems.Messages()
		},
	}
}

// caHolderHint explains where to run the commands that need the CA key. It is
// empty if this agent runs them.
func (p *peeringPart) caHolderHint() string {
	switch {
	case !p.cfg.nodeCredentials():
		return ""
	case p.cfg.Kubernetes.Enabled():
		return "the controller runs this command: pass --context NAME, with a CLI of the cluster's release"
	}
	return "run this command on a machine that runs clustermesh kvstore, " +
		"without --socket or with the path of its --admin-socket"
}

func (p *peeringPart) backups() caholder.Backups {
	return caholder.Backups{
		Cluster: p.cfg.Cluster.Name, Store: p.store, Peering: p.service, Now: p.clock.Now,
		CertFile: p.cfg.KVStore.CertFile,
	}
}
