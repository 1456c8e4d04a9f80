package policies

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"causeway/agent/api"
	"causeway/identity"
	"causeway/internal/kv"
	"causeway/internal/trust/inspection"
	"causeway/internal/wait"
	"causeway/policy"
)

// reportsPrefix begins the keys at which nodes say what their kernels have. Nobody watches
// them, so a change costs the store one write a node.
const reportsPrefix = kv.PrivatePrefix + "policy/nodes/"

type report struct {
	Digest   policy.ID `json:"digest,string"`
	Problems []string  `json:"problems,omitempty"`
	// Addresses are those of the node's interfaces, for explain.
	Addresses []netip.Addr `json:"addresses,omitempty"`
	// Keys is nil for a release without TLS inspection.
	Keys *inspection.Status `json:"keys,omitempty"`
}

// reportPause is the least time between two reports of a node.
const reportPause = 50 * time.Millisecond

// addressesEvery is how often the node's addresses are checked for changes.
const addressesEvery = 2 * time.Second

// report keeps this node's up to date until ctx ends.
func (p *Policies) report(ctx context.Context) {
	for last := ""; ctx.Err() == nil; {
		now, keys := p.now.Load(), p.cfg.Keys.Changed()
		value, _ := json.Marshal(report{now.digest, now.listProblems(), p.hostAddresses(), new(p.cfg.Keys.Status())}) // of texts and a number
		if now.entries != nil && string(value) != last {
			if err := p.cfg.Store.Put(ctx, reportsPrefix+p.cfg.Node.Name, value, kv.Leased); err != nil {
				last = "" // It may have been written.
				wait.Sleep(ctx, time.Second)
				continue
			}
			last = string(value)
			wait.Sleep(ctx, reportPause)
		}
		select {
		case <-now.replaced:
		case <-keys:
		case <-time.After(addressesEvery):
		case <-ctx.Done():
		}
	}
}

// status is for people, who may have changed a policy a moment ago.
func (p *Policies) status(ctx context.Context) (api.PolicyStatus, error) {
	behind, err := p.isBehind(ctx)
	if err != nil {
		return api.PolicyStatus{}, err
	}
	now, err := p.current(ctx)
	if err != nil {
		return api.PolicyStatus{}, err
	}
	s, err := p.statusOf(ctx, now)
	if behind {
		s.Waiting = append(s.Waiting, "the latest change has not arrived yet")
	}
	p.addShares(ctx, now, s.Policies)
	for _, one := range s.Policies {
		if one.Refused != "" {
			s.Problems = append(s.Problems, fmt.Sprintf("%s: %s", one.Ref, one.Refused))
		}
		for _, share := range one.Shared {
			switch said := fmt.Sprintf("%s in %s: %s", one.Ref, share.Cluster, share.Why); {
			case share.State == api.SharePending:
				s.Waiting = append(s.Waiting, said)
			case share.State == api.ShareFailed, share.State == api.ShareNotAccepted && now.entries[one.Key()].document.Share != "*":
				s.Problems = append(s.Problems, said)
			}
		}
	}
	return s, err
}

// isBehind asks store and API server whether they have something that the table has not.
func (p *Policies) isBehind(ctx context.Context) (bool, error) {
	stored, err := p.declared.list(ctx)
	if err != nil {
		return false, err
	}
	have := p.cfg.view().declared()
	differs := func(d *policy.Document) bool { there := stored[d.Ref]; return there.Version() != d.Version() }
	if behind := len(have) != len(stored) || slices.ContainsFunc(have, differs); behind || p.cfg.Kubernetes == nil {
		return behind, nil
	}
	return p.cfg.Kubernetes.IsBehind(ctx)
}

// statusOf says which of the cluster's nodes have what this one has.
func (p *Policies) statusOf(ctx context.Context, now *inForce) (api.PolicyStatus, error) {
	v := p.cfg.view()
	s := api.PolicyStatus{Cluster: v.cluster, Policies: now.list(v)}
	for consent := range v.own(policy.KindConsent) {
		s.Accepted = append(s.Accepted, consent.Name)
	}
	reports, err := p.reports(ctx)
	for n := range below(v, v.Nodes, v.cluster+"/") {
		if life, _ := get(v, v.Liveness, identity.Liveness{Cluster: n.Cluster, Node: n.Name}); life.State == identity.NodeDead {
			continue
		}
		s.Nodes++
		switch r, ok := reports[n.Name]; {
		case r.Digest == now.digest:
			for _, problem := range r.Problems {
				s.Problems = append(s.Problems, "node "+n.Name+": "+problem)
			}
			addKeyStatus(&s, n.Name, r.Keys)
		case ok:
			awaitReport(s.Policies, n.Name)
			s.Waiting = append(s.Waiting, "node "+n.Name+" has different policies")
		default:
			s.Waiting = append(s.Waiting, "node "+n.Name+" has no policies: its agent is starting, or its release does not support them")
		}
	}
	return s, err
}

func (f *inForce) list(v view) []api.Policy {
	all, plain := []api.Policy{}, ""
	for t := range below(v, v.Tunnels, "") {
		if t.Mode == identity.TunnelPlain && !t.Self {
			plain = t.Cluster + "/" + t.Node
		}
	}
	for _, key := range slices.Sorted(maps.Keys(f.entries)) {
		e := f.entries[key]
		one := api.Policy{Ref: e.document.Ref, Version: e.version, Audit: e.document.Audit == "true", Offered: e.written == nil}
		if e.refused != nil {
			one.Refused = e.refused.Error()
		}
		if e.written != nil {
			notes := slices.Concat(warnings(e.written, v.cluster, plain), v.clusterWarnings(e.written), f.primary.warnings(e.resolved))
			if v.lacksDNSRule(e.resolved, f.policies) {
				notes = append(notes, "toFQDNs matches nothing for pods without a DNS rule: add rules.dns to the rule that allows port 53")
			}
			one.NeedsKeys = !one.Audit && e.written.NeedsKeys()
			one.Warning, one.BetweenClusters = strings.Join(notes, "; "), f.primary.reads(e.resolved)
		}
		all = append(all, one)
	}
	return all
}

// reports returns the nodes' reports by node name. The map is never nil.
func (p *Policies) reports(ctx context.Context) (map[string]report, error) {
	entries, err := p.cfg.Store.List(ctx, reportsPrefix)
	reports := map[string]report{}
	for _, e := range entries {
		var r report
		if json.Unmarshal(e.Value, &r) == nil {
			reports[strings.TrimPrefix(e.Key, reportsPrefix)] = r
		}
	}
	return reports, err
}
