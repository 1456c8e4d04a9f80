package policies

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"causeway/agent/api"
	"causeway/policy"
)

// question is what one cluster asks another: about one side of a connection, or else how
// the policies are there that it shares.
type question struct {
	Side *sideQuestion `json:"side,omitempty"`
}

type answer struct {
	Side   api.PolicySide   `json:"side,omitzero"`
	Status api.PolicyStatus `json:"status,omitzero"`
	Error  string           `json:"error,omitempty"`
}

func (p *Policies) ask(ctx context.Context, cluster string, q question) (a answer, err error) {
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
	var q question
	var a answer
	now, err := p.current(ctx)
	switch err = errors.Join(err, json.Unmarshal(text, &q)); {
	case err != nil:
	case q.Side != nil && !p.synced():
		err = errors.New(notSynced)
	case q.Side != nil:
		a.Side, err = p.newExplainer(ctx, now, cluster).sideForPeer(ctx, *q.Side)
	default:
		var s api.PolicyStatus
		s, err = p.statusOf(ctx, now)
		a.Status = api.PolicyStatus{
			Policies: slices.DeleteFunc(s.Policies, func(one api.Policy) bool { return one.Cluster != cluster }),
			Waiting:  s.Waiting[:min(len(s.Waiting), 1)], Problems: s.Problems[:min(len(s.Problems), 1)],
		}
	}
	if err != nil {
		a = answer{Error: err.Error()}
	}
	return json.Marshal(a)
}

// addShares asks the clusters that policies are shared with.
func (p *Policies) addShares(ctx context.Context, now *inForce, policies []api.Policy) {
	asking := map[string]func() (answer, error){}
	var all sync.WaitGroup
	defer all.Wait()
	for i := range policies {
		one := &policies[i]
		clusters := p.sharedWith(&now.entries[one.Key()].document)
		for _, cluster := range clusters {
			one.Shared = append(one.Shared, api.PolicyShare{Cluster: cluster})
			if asking[cluster] == nil {
				asking[cluster] = sync.OnceValues(func() (answer, error) { return p.ask(ctx, cluster, question{}) })
			}
		}
		for j, cluster := range clusters {
			ask := asking[cluster]
			all.Go(func() { one.Shared[j].State, one.Shared[j].Why = shareOf(one, ask) })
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

func shareOf(ours *api.Policy, ask func() (answer, error)) (state, why string) {
	a, err := ask()
	there := a.Status
	i := slices.IndexFunc(there.Policies, func(one api.Policy) bool { return one.Ref == ours.Ref && one.Version == ours.Version })
	switch {
	case err != nil:
		return api.SharePending, err.Error()
	case i < 0:
		return api.SharePending, "it has not arrived yet"
	case there.Policies[i].Offered:
		return api.ShareNotAccepted, "that cluster must accept it: clustermesh policy accept " + ours.Cluster
	case there.Policies[i].Refused != "":
		return api.ShareFailed, there.Policies[i].Refused
	case len(there.Problems) > 0:
		return api.ShareFailed, there.Problems[0]
	case len(there.Waiting) > 0:
		return api.SharePending, there.Waiting[0]
	}
	return api.ShareInForce, ""
}
