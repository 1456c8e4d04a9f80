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
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/tunnel/transit"
)

// The methods of the service Local. A request is one JSON value, and a response
// is any number of them.
//
// Calls that are not about peers use the node API (identity/nodeapi).
const (
	// A CA holder calls these on an agent.
	methodDescribe    = "describe"     // null → Description
	methodNetworks    = "networks"     // networksCall or null → []Network…
	methodKnown       = "known"        // peer → endpoints
	methodVerify      = "verify"       // verifyCall → Check…
	methodReport      = "report"       // peer → nodeReport
	methodPolicy      = "policy"       // policyCall → answer
	methodForgotten   = "forgotten"    // peer
	methodAdopt       = "adopt"        // keys → gossip.Ring
	methodRingApplied = "ring-applied" // keys
	methodMembers     = "members"      // null → name of a live node…

	// Any node may call this one too.
	methodIntents = "intents" // whether to ask the other nodes too → peerstore.StoredIntent…

	// An agent calls these on a CA holder, which trusts only the peer itself.
	methodCheck    = "check"    // peer
	methodRelocate = "relocate" // peer
	methodSettle   = "settle"   // peer
	methodAttached = "attached" // []netip.Prefix
	methodRenew    = "renew"    // peer
	methodRestore  = "restore"  // restoreCall → whether its intent is accepted
	methodSign     = "sign"     // signCall → certificate

	// A node may write the gossip keys in etcd, so these give it no more power.
	methodChangeKeys = "change-keys" // gossip.KeyChange
	methodRepairKeys = "repair-keys" // peer
)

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
func agentMethods(local *localCluster, auth *nodelink.Authenticator, client *peerclient.Client, d *Decisions) rpc.LocalHandler {
	admit := func(c nodelink.Caller, method string) error {
		if !c.HasCAKey && (c.Node == "" || method != methodIntents) {
			return rpc.Reject(codes.PermissionDenied, rpc.Refusal_UNKNOWN,
				"the request is only for the cluster's CA holder")
		}
		return nil
	}
	return rpc.LocalHandler{Auth: auth, Admit: admit, Methods: map[string]rpc.LocalMethod{
		methodDescribe: rpc.Method(func(ctx context.Context, _ any, send func(any)) (err error) {
			d := local.Node.Describe(ctx)
			d.Mesh, d.Cluster, d.Aliases, d.Requires = local.Mesh, local.Cluster(), addressplan.SentPool(local.Aliases), local.Requires
			d.Endpoints, d.Ring = local.ownEndpoints(), local.Ring()
			d.Exposure, d.TransitProxy = local.ownExposure(ctx), local.transitProxy()
			if d.StoreEndpoints, err = local.ownStoreEndpoints(ctx); err == nil {
				send(d)
			}
			return err
		}),
		methodNetworks: rpc.Method(local.serveNetworks),
		methodKnown: rpc.Method(func(_ context.Context, peer string, send func(any)) error {
			send(client.EndpointsOf(records.Peer{Cluster: identity.ClusterInfo{Name: peer}}))
			return nil
		}),
		methodVerify: rpc.Method(func(ctx context.Context, c verifyCall, send func(any)) error {
			ctx, cancel := context.WithTimeout(ctx, c.Timeout)
			defer cancel()
			return local.Verify(ctx, c.Peer, c.Wait, func(check peercheck.Check) { send(check) })
		}),
		methodReport: rpc.Method(func(_ context.Context, peer string, send func(any)) error {
			send(nodeReport{Report: local.Report(peer), Applied: new(local.Applied(peer))})
			return nil
		}),
		methodIntents: rpc.Method(d.serveIntents),
		methodMembers: rpc.Method(func(_ context.Context, _ any, send func(any)) error {
			m := local.members()
			for _, node := range m.Live {
				send(node.Name)
			}
			for _, name := range m.Unregistered {
				send(name)
			}
			return nil
		}),
		methodPolicy: rpc.Method(func(ctx context.Context, c policyCall, send func(any)) error {
			answer, err := local.AnswerPolicy(ctx, c.Peer, c.Question)
			send(answer)
			return err
		}),
		methodForgotten: rpc.Method(func(ctx context.Context, peer string, _ func(any)) error {
			return local.Forgotten(ctx, peer)
		}),
		methodAdopt: rpc.Method(func(ctx context.Context, keys [][]byte, send func(any)) error {
			err := local.Adopt(ctx, keys)
			send(local.Ring())
			return err
		}),
		methodRingApplied: rpc.Method(func(ctx context.Context, keys [][]byte, _ func(any)) error {
			return local.Node.RingApplied(ctx, keys)
		}),
	}}
}
