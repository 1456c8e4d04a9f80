package peering

import (
	"context"
	"net/netip"
	"time"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/nodepoll"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/tunnel/transit"
)

// This file has the messages of the service Local, and an agent's side of it.

// Description is the data that a CA holder gets from an agent.
type Description struct {
	Mesh           string               `json:"mesh"`
	Cluster        identity.ClusterInfo `json:"cluster"`
	Aliases        []netip.Prefix       `json:"aliases"`
	Requires       []string             `json:"requires"`
	StoreEndpoints []string             `json:"storeEndpoints"`
	Endpoints      []string             `json:"endpoints"`
	Ring           gossip.Ring          `json:"ring"`
	Exposure       preflight.Exposure   `json:"exposure"`
	TransitProxy   *transit.Proxy       `json:"transitProxy,omitempty"`

	// NodeConfig.Describe sets only the following.

	// Assigned is true if the cluster ID is not configured, and so may change.
	Assigned bool `json:"assigned"`
	// Problems are those of the agent's connection to the local etcd.
	Problems []string `json:"problems"`
}

type verifyCall struct {
	Peer records.Peer `json:"peer"`
	Wait bool         `json:"wait"`
	// Timeout lets the agent report a failure before the call expires.
	Timeout time.Duration `json:"timeout"`
}

type policyCall struct {
	Peer     string `json:"peer"`
	Question []byte `json:"question"`
}

// restoreCall has a node's copy of either a record or an intent.
type restoreCall struct {
	records.Peer
	Intent *peerstore.StoredIntent `json:"intent,omitempty"`
}

type signCall struct {
	Request []byte   `json:"request"`
	Hosts   []string `json:"hosts"`
}

// networksPerMessage keeps a message under nodelink.MaxMessage.
const networksPerMessage = 500

// agentMethods answers a CA holder from this agent's Config.
func agentMethods(
	local *localCluster, auth *nodelink.Authenticator, client *peerclient.Client, d *Decisions,
) rpc.LocalHandler {
	admit := func(c nodelink.Caller, method string) error {
		if !c.HasCAKey && (c.Node == "" || method != rpc.MethodIntents) {
			return rpc.Reject(codes.PermissionDenied, rpc.Refusal_UNKNOWN,
				"the request is only for the cluster's CA holder")
		}
		return nil
	}
	return rpc.LocalHandler{Auth: auth, Admit: admit, Methods: map[string]rpc.LocalMethod{
		rpc.MethodDescribe: rpc.Method(func(ctx context.Context, _ any, send func(any)) (err error) {
			d := local.Node.Describe(ctx)
			d.Mesh = local.Mesh
			d.Cluster = local.Cluster()
			d.Aliases = addressplan.SentPool(local.Aliases)
			d.Requires = local.Requires
			d.Endpoints, d.Ring = local.ownEndpoints(), local.Ring()
			d.Exposure, d.TransitProxy = local.ownExposure(ctx), local.transitProxy()
			if d.StoreEndpoints, err = local.ownStoreEndpoints(ctx); err == nil {
				send(d)
			}
			return err
		}),
		rpc.MethodNetworks: rpc.Method(local.serveNetworks),
		rpc.MethodKnown: rpc.Method(func(_ context.Context, peer string, send func(any)) error {
			send(client.EndpointsOf(records.Peer{Cluster: identity.ClusterInfo{Name: peer}}))
			return nil
		}),
		rpc.MethodVerify: rpc.Method(func(ctx context.Context, c verifyCall, send func(any)) error {
			ctx, cancel := context.WithTimeout(ctx, c.Timeout)
			defer cancel()
			return local.Verify(ctx, c.Peer, c.Wait, func(check peercheck.Check) { send(check) })
		}),
		rpc.MethodReport: rpc.Method(func(_ context.Context, peer string, send func(any)) error {
			send(nodeReport{local.Report(peer), nodepoll.AppliedReport{Applied: new(local.Applied(peer))}})
			return nil
		}),
		rpc.MethodIntents: rpc.Method(d.serveIntents),
		rpc.MethodMembers: rpc.Method(func(_ context.Context, _ any, send func(any)) error {
			m := local.members()
			for _, node := range m.Live {
				send(node.Name)
			}
			for _, name := range m.Unregistered {
				send(name)
			}
			return nil
		}),
		rpc.MethodPolicy: rpc.Method(func(ctx context.Context, c policyCall, send func(any)) error {
			answer, err := local.AnswerPolicy(ctx, c.Peer, c.Question)
			send(answer)
			return err
		}),
		rpc.MethodForgotten: rpc.Method(func(ctx context.Context, peer string, _ func(any)) error {
			return local.Forgotten(ctx, peer)
		}),
		rpc.MethodAdopt: rpc.Method(func(ctx context.Context, keys [][]byte, send func(any)) error {
			err := local.Adopt(ctx, keys)
			send(local.Ring())
			return err
		}),
		rpc.MethodRingApplied: rpc.Method(func(ctx context.Context, keys [][]byte, _ func(any)) error {
			return local.Node.RingApplied(ctx, keys)
		}),
	}}
}

// nodeReport is the response to rpc.MethodReport.
type nodeReport struct {
	Report
	nodepoll.AppliedReport
}
