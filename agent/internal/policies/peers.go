package policies

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"causeway/observe/api"
	"causeway/policy"
)

// peerRequest is a query from one cluster to another. It asks about one side of a
// connection or, if Side is nil, for the status of the sender's shared policies.
type peerRequest struct {
	Side *sideQuestion `json:"side,omitempty"`
}

type peerResponse struct {
	Side api.PolicySide `json:"side,omitzero"`
	// ByEgress means that Side is a denial by the client's own egress rules, which the peer has found
	// behind its port while it was asked about ingress.
	ByEgress bool `json:"byEgress,omitempty"`

	Status api.PolicyStatus `json:"status,omitzero"`
	Error  string           `json:"error,omitempty"`
}

func (p *Policies) queryPeer(ctx context.Context, cluster string, q peerRequest) (a peerResponse, err error) {
	text, err := json.Marshal(q)
	if err == nil {
		text, err = p.cfg.Ask(ctx, cluster, text)
	}
	if err == nil {
		err = json.Unmarshal(text, &a)
	}
	if err == nil && a.Error != "" {
		err = fmt.Errorf("%.500s", a.Error)
	}
	return a, err
}

// Answer handles a status or explain request from another cluster.
func (p *Policies) Answer(ctx context.Context, cluster string, text []byte) ([]byte, error) {
	var q peerRequest
	var a peerResponse
	export := p.cfg.view().exportsTo(cluster)
	now, err := p.current(ctx)
	err = errors.Join(err, json.Unmarshal(text, &q))
	switch {
	case err != nil:
	case q.Side != nil && !p.synced():
		err = errors.New(notSyncedMessage)
	case q.Side != nil && !export.All():
		a = p.newExplainer(ctx, now, cluster).sideForScopedPeer(ctx, *q.Side, export)
	case q.Side != nil:
		a, err = p.newExplainer(ctx, now, cluster).sideForPeer(ctx, *q.Side)
	default:
		var s api.PolicyStatus
		s, err = p.statusOf(ctx, now)
		if !now.mode.Enforces() {
			s.Problems = []string{"it is not enforced, because the policy mode is " + now.mode.String()}
		}
		a.Status = api.PolicyStatus{
			Policies: slices.DeleteFunc(s.Policies, func(one api.Policy) bool { return one.Cluster != cluster }),
			Waiting:  s.Waiting[:min(len(s.Waiting), 1)], Problems: s.Problems[:min(len(s.Problems), 1)],
		}
	}
	if err != nil {
		a = peerResponse{Error: err.Error()}
	}
	if !export.All() {
		a = withoutDetails(a, p.cfg.Node.Cluster)
	}
	return json.Marshal(a)
}

// addShares adds each policy's status in the clusters that it is shared with.
func (p *Policies) addShares(ctx context.Context, now *snapshot, policies []api.Policy) {
	queries := map[string]func() (peerResponse, error){}
	var all sync.WaitGroup
	defer all.Wait()
	for i := range policies {
		one := &policies[i]
		clusters := p.sharedWith(&now.entries[one.Key()].document)
		for _, cluster := range clusters {
			one.Shared = append(one.Shared, api.PolicyShare{Cluster: cluster})
			if queries[cluster] == nil {
				queries[cluster] = sync.OnceValues(func() (peerResponse, error) {
					return p.queryPeer(ctx, cluster, peerRequest{})
				})
			}
		}
		for j, cluster := range clusters {
			query := queries[cluster]
			all.Go(func() { one.Shared[j].State, one.Shared[j].Why = shareOf(one, query) })
		}
	}
}

func (p *Policies) sharedWith(d *policy.Document) []string {
	if d.Share == "" || d.Cluster != p.cfg.Node.Cluster {
		return nil
	}
	names := strings.Split(strings.ReplaceAll(d.Share, " ", ""), ",")
	if slices.Contains(names, "*") {
		return p.cfg.Mesh.Names()
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == d.Cluster })
}

func shareOf(ours *api.Policy, query func() (peerResponse, error)) (state, why string) {
	a, err := query()
	remote := a.Status
	i := slices.IndexFunc(remote.Policies, func(one api.Policy) bool {
		return one.Ref == ours.Ref && one.Version == ours.Version
	})
	switch {
	case err != nil:
		return api.SharePending, err.Error()
	case i < 0:
		return api.SharePending, "it has not arrived yet"
	case remote.Policies[i].Offered:
		return api.ShareNotAccepted, "that cluster must accept it: clustermesh policy accept " + ours.Cluster
	case remote.Policies[i].Refused != "":
		return api.ShareFailed, remote.Policies[i].Refused
	case len(remote.Problems) > 0:
		return api.ShareFailed, remote.Problems[0]
	case len(remote.Waiting) > 0:
		return api.SharePending, remote.Waiting[0]
	}
	return api.ShareInForce, ""
}
