package agent

import (
	"context"
	"fmt"
	"os"
	"time"

	"causeway/clustermesh/peering"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/trust/caholder"
)

// peeringNode returns the callbacks through which a CA holder and other nodes
// use this agent.
func (a *agent) peeringNode() (*peering.NodeConfig, error) {
	started := time.Now()
	node := &peering.NodeConfig{
		Lookup: func(name identity.NodeName) (identity.Node, bool) {
			row, _, ok := a.tables.Nodes.Get(a.tables.DB.ReadTxn(), a.tables.Nodes.ByKey(name.String()))
			if !ok {
				return identity.Node{}, false
			}
			return row.Object, true
		},
		Describe: func(context.Context) peering.Description {
			_, problems := a.own().State(a.refusals, started)
			return peering.Description{Assigned: a.assigned, Problems: problems}
		},
		RingApplied: a.ringApplied,
	}
	if !a.cfg.nodeCredentials() {
		return node, nil
	}
	text, err := os.ReadFile(a.cfg.KVStore.CAFile)
	if err != nil {
		return nil, fmt.Errorf("read the CA certificate: %w", err)
	}
	ca, err := pki.ParseCert(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", a.cfg.KVStore.CAFile, err)
	}
	node.Credentials, err = peering.NewNodeCredentials(a.cfg.Node.Name, a.signingKey, ca)
	return node, err
}

// caHolderHint explains where to run the commands that need the CA key. It is
// empty if this agent runs them.
func (a *agent) caHolderHint() string {
	switch {
	case !a.cfg.nodeCredentials():
		return ""
	case a.cfg.Kubernetes.Enabled():
		return "the controller runs this command: pass --context NAME, with a CLI of the cluster's release"
	}
	return "run this command on a machine that runs clustermesh kvstore, without --socket or with the path of its --admin-socket"
}

// serverSigner is nil if this agent signs its server certificates itself.
func (a *agent) serverSigner() pki.Signer {
	if !a.cfg.nodeCredentials() {
		return nil
	}
	return a.peering.SignServer
}

func (a *agent) backups() caholder.Backups {
	return caholder.Backups{
		Cluster: a.cfg.Cluster.Name, Store: a.own().Store, Peering: a.peering, Now: a.clock.Now,
		CertFile: a.cfg.KVStore.CertFile,
	}
}
