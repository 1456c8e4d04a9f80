package testbed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"causeway/clustermesh/ca/nodecreds"
	"causeway/identity/pki"
	"causeway/kvstore/etcd"
	"causeway/observe/api"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"
)

// CredentialsState describes a cluster whose etcd runs with --node-credentials.
type CredentialsState struct {
	// WorkloadIdentity and SVIDTTL save the [Options] of these names.
	WorkloadIdentity bool   `json:"workloadIdentity,omitempty"`
	SVIDTTL          string `json:"svidTTL,omitempty"`
}

func (o *Options) credentials(cluster string) *CredentialsState {
	if !o.NodeCredentials || slices.Contains(o.SharedCredentials, cluster) {
		return nil
	}
	return &CredentialsState{WorkloadIdentity: o.WorkloadIdentity, SVIDTTL: o.SVIDTTL}
}

func (l layout) joinToken(cluster, node string) string { return l.path(cluster, node, "join-token") }

// holderFlags returns the kvstore's flags for per-node credentials.
func (kr *kvstoreRunner) holderFlags(c *ClusterState) (flags []string) {
	if c.Credentials == nil {
		return nil
	}
	flags = []string{"--node-credentials", "--admin-socket=" + kr.holderSocket(c.Name)}
	if c.Credentials.WorkloadIdentity {
		flags = append(flags, "--trust-domain="+kr.trustDomain(c.Name), "--svid-ttl="+c.Credentials.SVIDTTL)
	}
	return flags
}

// admit gives a node its bootstrap credentials.
func (ar *agentRunner) admit(ctx context.Context, c *ClusterState, node string) error {
	if c.Credentials == nil {
		return ar.installCertificate(c.Name, node)
	}
	return ar.giveJoinToken(ctx, c.Name, api.JoinTokenRequest{Node: node})
}

// GiveJoinToken creates a join token, and writes it to the node's token file.
func (b *Bed) GiveJoinToken(ctx context.Context, cluster string, r api.JoinTokenRequest) error {
	return b.agents.giveJoinToken(ctx, cluster, r)
}

func (ar *agentRunner) giveJoinToken(ctx context.Context, cluster string, r api.JoinTokenRequest) error {
	holder := api.NewClient(ar.holderSocket(cluster))
	defer holder.Close()
	for {
		// The socket opens a moment after etcd responds.
		token, err := holder.CreateJoinToken(ctx, r)
		if err == nil {
			return writeFile(ar.joinToken(cluster, r.Node), []byte(token.Token+"\n"), 0o600)
		}
		if rejected, ok := errors.AsType[*api.Error](err); (ok && rejected.Status < 500) || ctx.Err() != nil {
			return withLog(fmt.Errorf("create a join token for %s/%s: %w",
				cluster, r.Node, err), ar.kvstoreLog(cluster))
		}
		time.Sleep(host.PollInterval)
	}
}

// rootConfig is how to reach a cluster's etcd as root, from within its namespace.
func (kr *kvstoreRunner) rootConfig(c *ClusterState) (etcd.Config, error) {
	ca := filepath.Join(kr.pki(c.Name), caFile)
	// pki.ReadAuthority would finish the rename of an etcd that is still starting.
	cert, certErr := os.ReadFile(ca + ".crt")
	key, keyErr := os.ReadFile(ca + ".key")
	authority, err := pki.ParseAuthority(cert, key)
	if err := cmp.Or(certErr, keyErr, err); err != nil {
		return etcd.Config{}, err
	}
	root := nodecreds.RootConfig([]string{plan.KVStoreEndpoint(c.KVStore.Address)}, authority)
	root.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		return dialIn(ctx, kr.kvstoreNS(c.Name), "tcp", address)
	}
	return root, nil
}
