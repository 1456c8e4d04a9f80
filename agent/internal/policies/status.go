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

	"causeway/identity"
	"causeway/internal/version"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/lb/routing"
	"causeway/observe/api"
	"causeway/policy"
	"causeway/policy/inspection"
)

// reportsPrefix is the etcd key prefix under which nodes report their applied
// policies. Only the routes' leader watches it, so a change costs etcd one write per node.
const reportsPrefix = routing.ReportsPrefix

type nodeReport struct {
	Digest   policy.ID `json:"digest,string"`
	Problems []string  `json:"problems,omitempty"`
	// Addresses are those of the node's interfaces, for explain.
	Addresses []netip.Addr `json:"addresses,omitempty"`
	// Keys is the state of the keys for TLS inspection.
	Keys inspection.Status `json:"keys"`
	// Mode is the mode's name.
	Mode string `json:"mode,omitempty"`
	// Unenforced is set if the kernel lacks the policies of a pod or of the node.
	Unenforced bool `json:"unenforced,omitempty"`
	// HostPorts are those of the node's pods, for explain.
	HostPorts []hostPort `json:"hostPorts,omitempty"`
	routing.GuardReport
}

// minReportInterval is the minimum time between two reports of a node.
const minReportInterval = 50 * time.Millisecond

// addressCheckInterval is how often the node's addresses are checked for changes.
const addressCheckInterval = 2 * time.Second

// publishReports keeps this node's report up to date until ctx is done.
func (p *Policies) publishReports(ctx context.Context) {
	var guards guardReporter
	for last := ""; ctx.Err() == nil; {
		now := p.applied.Load()
		keys := p.cfg.Keys.Changed()
		report := nodeReport{
			now.digest, now.listProblems().Messages(), p.hostAddresses(), p.cfg.Keys.Status(), now.mode.String(),
			len(now.unenforced) > 0, p.hostPorts(), guards.report(now, p.cfg.view()),
		}
		value, _ := json.Marshal(report) // cannot fail
		if now.entries != nil && string(value) != last {
			if err := p.cfg.Store.Put(ctx, reportsPrefix+p.cfg.Node.Name, value, kvstore.Leased); err != nil {
				last = "" // It may have been written.
				wait.Sleep(ctx, time.Second)
				continue
			}
			last = string(value)
			wait.Sleep(ctx, minReportInterval)
		}
		select {
		case <-now.replaced:
		case <-keys:
		case <-time.After(addressCheckInterval):
		case <-ctx.Done():
		}
	}
}

// status returns the status for a user, who may just have changed a policy.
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
		markAllPending(s.Policies)
		s.Waiting = append(s.Waiting, "the latest change has not arrived yet")
	}
	p.addShares(ctx, now, s.Policies)
	for _, one := range s.Policies {
		if one.Refused != "" {
			s.Problems = append(s.Problems, fmt.Sprintf("%s: %s", one.Ref, one.Refused))
		}
		for _, share := range one.Shared {
			switch message := fmt.Sprintf("%s in %s: %s", one.Ref, share.Cluster, share.Why); {
			case share.State == api.SharePending:
				s.Waiting = append(s.Waiting, message)
			case share.State == api.ShareFailed,
				share.State == api.ShareNotAccepted && now.entries[one.Key()].document.Share != "*":
				s.Problems = append(s.Problems, message)
			}
		}
	}
	return s, err
}

// isBehind reports whether etcd or the API server has changes that the table lacks.
func (p *Policies) isBehind(ctx context.Context) (bool, error) {
	stored, err := p.declared.list(ctx)
	if err != nil {
		return false, err
	}
	have := p.cfg.view().declared()
	differs := func(d *policy.Document) bool { inStore := stored[d.Ref]; return inStore.Version() != d.Version() }
	if behind := len(have) != len(stored) || slices.ContainsFunc(have, differs); behind || p.cfg.Kubernetes == nil {
		return behind, nil
	}
	return p.cfg.Kubernetes.IsBehind(ctx)
}

// statusOf reports which of the cluster's nodes have applied the same policies
// as this one.
func (p *Policies) statusOf(ctx context.Context, now *snapshot) (api.PolicyStatus, error) {
	v := p.cfg.view()
	s := api.PolicyStatus{Cluster: v.cluster, Mode: now.mode, Policies: now.list(v)}
	for consent := range v.localDocuments(policy.KindConsent) {
		s.Accepted = append(s.Accepted, consent.Name)
	}
	reports, err := p.listReports(ctx)
	guards := slices.Sorted(maps.Keys(now.guards))
	for n := range withPrefix(v, v.Nodes, v.cluster+"/") {
		liveness, _ := get(v, v.Liveness, identity.Liveness{Cluster: n.Cluster, Node: n.Name})
		if liveness.State == identity.NodeDead {
			continue
		}
		s.Nodes++
		if err := version.Check("node "+n.Name, n.Release); err != nil {
			markAllPending(s.Policies)
			s.Problems = append(s.Problems, err.Error())
			continue
		}

		switch r, ok := reports[n.Name]; {
		case r.Digest == now.digest:
			for _, problem := range r.Problems {
				s.Problems = append(s.Problems, "node "+n.Name+": "+problem)
			}
			addKeyStatus(&s, n.Name, r.Keys)
			if !slices.Equal(r.Guards, guards) && !version.IsPrevious(n.Release) {
				s.Waiting = append(s.Waiting, "node "+n.Name+" guards other pods of authenticated Services")
			}
			if r.Unenforced {
				markAllPending(s.Policies)
			}
		case ok:
			now.rollout.markPending(s.Policies, r.Digest)
			markKeysPending(s.Policies, n.Name)
			what := "different policies"
			if r.Mode != now.mode.String() {
				what = "the policy mode " + r.Mode
				markAllPending(s.Policies)
			}
			awaitNode(&s, n.Name, what)
		default:
			markAllPending(s.Policies)
			awaitNode(&s, n.Name, "no policies: its agent is starting")
		}
	}
	return s, err
}

// awaitNode adds a node that has something else than the policies to the status.
func awaitNode(s *api.PolicyStatus, node, has string) {
	message := "node " + node + " has " + has
	s.Waiting = append(s.Waiting, message)
	s.WaitingNodes = append(s.WaitingNodes, message)
}

func (f *snapshot) list(v view) []api.Policy {
	all := []api.Policy{}
	plain := ""
	for t := range withPrefix(v, v.Tunnels, "") {
		if t.Mode == identity.TunnelPlain && !t.Self {
			plain = t.Cluster + "/" + t.Node
		}
	}
	for _, key := range slices.Sorted(maps.Keys(f.entries)) {
		e := f.entries[key]
		if e.document.OfPlugin() && len(e.document.Body) == 0 {
			continue // It selects no pod.
		}

		one := api.Policy{
			Ref: e.document.Ref, Version: e.version, Audit: e.audited(), Ignored: e.ignored, Offered: e.parsed == nil,
		}
		if e.parseErr != nil {
			one.Refused = e.parseErr.Error()
		}
		if e.parsed != nil {
			notes := slices.Concat(warnings(e.parsed, v.cluster, plain), v.clusterWarnings(e.parsed),
				modeWarnings(f.mode, e))
			if !f.mode.Suspends(one.Ref) {
				notes = append(notes, v.peerBlockWarnings(e.resolved, f.primary)...)
				notes = append(notes, f.primary.warnings(e.resolved, f.mode)...)
				notes = append(notes, f.primary.clusterLabelWarnings(e.parsed, v.cluster)...)
				notes = append(notes, f.primary.shadowWarnings(e.resolved, f.policies, v)...)
			}
			if !e.ignored && v.lacksDNSRule(e.resolved, f.policies) {
				notes = append(notes, "toFQDNs matches nothing for pods without a DNS rule: "+
					"add rules.dns to the rule that allows port 53")
			}
			one.NeedsKeys = !one.Audit && e.parsed.NeedsKeys()
			one.Warning, one.BetweenClusters = strings.Join(notes, "; "), f.primary.handles(e.resolved)
		}
		all = append(all, one)
	}
	return all
}

// listReports returns the nodes' reports by node name. The map is never nil.
func (p *Policies) listReports(ctx context.Context) (map[string]nodeReport, error) {
	entries, err := p.cfg.Store.List(ctx, reportsPrefix)
	reports := map[string]nodeReport{}
	for _, e := range entries {
		var r nodeReport
		if json.Unmarshal(e.Value, &r) == nil {
			reports[strings.TrimPrefix(e.Key, reportsPrefix)] = r
		}
	}
	return reports, err
}
