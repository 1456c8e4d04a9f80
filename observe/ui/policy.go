package ui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/observe/ui/internal/redact"
	"causeway/policy"
)

const (
	// policyAge is long because policy status reads etcd, and explain asks peers.
	policyAge   = 5 * time.Second
	maxDenials  = 20
	maxPolicies = 300
)

type policyLink struct{ Name, Title, Link string }

func refLink(ref policy.Ref) string {
	return link("/policy", "cluster", ref.Cluster, "kind", ref.Kind, "namespace", ref.Namespace, "name", ref.Name)
}

func policyLinkOf(p flow.Policy, observer string) policyLink {
	ref := policy.Ref{Cluster: cmp.Or(p.Cluster, observer), Kind: p.Kind, Namespace: p.Namespace, Name: p.Name}
	return policyLink{strings.TrimPrefix(p.Namespace+"/"+p.Name, "/"), ref.String(), refLink(ref)}
}

func clusterOf(node string) string {
	cluster, _, _ := strings.Cut(node, "/")
	return cluster
}

// policyLinks returns the policies behind a verdict. If the record names none,
// it links to a page that asks the agent.
func policyLinks(r *flow.Record) (links []policyLink) {
	for _, p := range r.Policies[:min(len(r.Policies), 5)] {
		links = append(links, policyLinkOf(p, clusterOf(r.Node)))
	}
	if len(links) > 0 || whoOf(r.Source).Workload == redact.Others || whoOf(r.Destination).Workload == redact.Others {
		return links
	}
	q := questionOf(r)
	family := ""
	if q.IPv6 {
		family = "ipv6"
	}
	return []policyLink{{"Find the policy", "Ask the agent which policy decides", link("/denial", "cluster", r.Source.Vertex().Cluster,
		"from", q.From, "to", q.To, "port", strconv.Itoa(int(q.Port)), "protocol", q.Protocol, "family", family, "request", q.Request, "query", q.Query)}}
}

// questionOf returns the arguments of "policy explain" for a record.
func questionOf(r *flow.Record) api.PolicyQuestion {
	name := func(e flow.End) string {
		switch who := whoOf(e); {
		case who.Pod != "":
			return who.Cluster + "/" + who.Namespace + "/" + who.Pod
		case who.WorkloadKind == flow.ServiceKind:
			return "service/" + who.Namespace + "/" + who.Workload
		case who.Workload == "ingress" && who.Cluster != "":
			return "ingress/" + who.Cluster
		}
		return e.IP.String()
	}
	q := api.PolicyQuestion{
		From: name(r.Source), To: name(r.Destination), Port: r.Destination.Port, IPv6: r.Destination.IP.Is6(),
		Protocol: strings.TrimSuffix(strings.ToUpper(cmp.Or(r.Protocol, "TCP")), "V4"),
	}
	if r.ICMP != nil {
		q.Port = uint16(r.ICMP.Type)
	}
	if r.Request != nil {
		q.Request = r.Request.Method + " " + r.Request.Path
	}
	if r.DNS != nil {
		q.Query = r.DNS.Query
	}
	return q
}

type policyView struct {
	policy.Ref
	Tag   clusterTag
	Rules *api.PolicyRules
	// NoRules says why Rules is nil, and Command how to get them.
	NoRules, Command string
	Denials          dropTable
	Flows            string
	Explanation      *explanation
}

// explanation is the agents' verdict on one connection under the current policies.
type explanation struct {
	Question    api.PolicyQuestion
	Unavailable string
	Sides       []explainedSide
}

type explainedSide struct {
	Direction string
	api.PolicySide
}

func (s *server) policyPage(r *request) (*page, error) {
	if err := r.only("cluster", "kind", "namespace", "name"); err != nil {
		return nil, err
	}
	q := r.query
	m := r.mesh
	ref := policy.Ref{Cluster: q.Get("cluster"), Kind: q.Get("kind"), Namespace: q.Get("namespace"), Name: q.Get("name")}
	if ref.Name == "" || !ref.IsPolicy() {
		return nil, errors.New("want a policy's name and kind, such as NetworkPolicy")
	}
	name := strings.TrimPrefix(ref.Namespace+"/"+ref.Name, "/")
	filter := flow.Filter{Policies: []string{name}, Verdicts: []flow.Verdict{flow.Dropped, flow.Audited}}
	if _, err := (flow.Query{Include: []flow.Filter{filter}}).Compile(); err != nil {
		return nil, err
	}
	if ref.Cluster == "" && len(m.views) > 0 {
		ref.Cluster = m.views[0].cluster()
	}
	v := policyView{Ref: ref, Tag: m.tag(ref.Cluster), Flows: link("/flows", "policy", name)}
	s.loadRules(r, &v)
	denials := s.dropRecords(r, name, filter)
	// Policies of other kinds and clusters can have the same name.
	denials.value.list = slices.DeleteFunc(slices.Clone(denials.value.list), func(rec *flow.Record) bool {
		return !slices.ContainsFunc(rec.Policies, func(p flow.Policy) bool { return policyLinkOf(p, clusterOf(rec.Node)).Link == refLink(ref) })
	})
	v.Denials = m.dropTable(denials, maxDenials)
	if len(v.Denials.Rows) > 0 {
		example := v.Denials.Rows[0]
		// The agent would not explain other ends to a restricted user.
		if !r.restricted() || (example.From.Namespace != "" && example.To.Namespace != "") {
			v.Explanation = s.explain(r, example.From.Cluster.Name, example.ID, questionOf(example.latest))
		}
	}
	return &page{template: "policy", Title: ref.String(), Section: "policies", Every: time.Second, Data: v}, nil
}

// loadRules asks the policy's cluster if it is queried. Other clusters have the
// policy only if it is shared with them.
func (s *server) loadRules(r *request, v *policyView) {
	views := r.mesh.views
	ref := v.Ref
	own := r.mesh.viewOf(ref.Cluster)
	if own != nil {
		views = []view{*own}
	}
	v.NoRules = "No agent is responding."
	for _, res := range each(views, func(at view) result[*api.PolicyRules] {
		return detail(s, r, at, []string{"rules", ref.Key()}, policyAge, func(ctx context.Context, c *api.Client) (*api.PolicyRules, error) {
			return c.PolicyRules(ctx, ref)
		})
	}) {
		switch missing := errors.Is(res.err, api.ErrNotFound); {
		case missing && own == nil:
			v.NoRules = fmt.Sprintf("Cluster %s does not share this policy's rules with its peers. To see them, add that cluster to the UI:", ref.Cluster)
			v.Command = r.mesh.command(ref.Cluster, "ui")
		case missing:
			v.NoRules = fmt.Sprintf("Cluster %s does not report this policy. It may have been deleted.", ref.Cluster)
		case res.value != nil:
			v.Rules = res.value
		default:
			v.NoRules = unavailable(res, "the rules")
		}
	}
}

// explain prefers the source's cluster, which knows both ends.
func (s *server) explain(r *request, cluster, key string, q api.PolicyQuestion) *explanation {
	if len(r.mesh.views) == 0 {
		return &explanation{Question: q, Unavailable: "No agent is responding."}
	}
	at := cmp.Or(r.mesh.viewOf(cluster), &r.mesh.views[0])
	res := detail(s, r, *at, []string{"explain", key}, policyAge, func(ctx context.Context, c *api.Client) (*explanation, error) {
		answers, err := c.ExplainPolicy(ctx, q)
		e := &explanation{Question: q}
		if len(answers) > 0 {
			a := answers[max(0, slices.IndexFunc(answers, func(a api.PolicyAnswer) bool { return !a.Allowed }))]
			e.Sides = []explainedSide{{"egress", a.Egress}, {"ingress", a.Ingress}}
		}
		return e, err
	})
	if res.err != nil { // An earlier verdict may not hold under the current policies.
		res = result[*explanation]{err: res.err}
	}
	return cmp.Or(res.value, &explanation{Question: q, Unavailable: unavailable(res, "the explanation")})
}

// denialPage redirects to the policy that denies a connection, if there is one.
func (s *server) denialPage(r *request) (*page, error) {
	if err := r.only("cluster", "from", "to", "port", "protocol", "family", "request", "query"); err != nil {
		return nil, err
	}
	q := r.query
	port, err := strconv.ParseUint(q.Get("port"), 10, 16)
	if _, known := policy.Protocols[q.Get("protocol")]; err != nil || !known || q.Get("from") == "" || q.Get("to") == "" {
		return nil, errors.New("want from, to, a port number and a protocol such as TCP")
	}
	if family := q.Get("family"); family != "" && family != "ipv6" {
		return nil, fmt.Errorf("family %q: want ipv6, or none for IPv4", family)
	}
	e := s.explain(r, q.Get("cluster"), q.Encode(), api.PolicyQuestion{
		From: q.Get("from"), To: q.Get("to"), Port: uint16(port), Protocol: q.Get("protocol"), Request: q.Get("request"), Query: q.Get("query"),
		IPv6: q.Get("family") != "",
	})
	for _, side := range e.Sides {
		if kind, name, ok := strings.Cut(side.Policy, " "); ok && !side.Allowed {
			ref := policy.Ref{Cluster: clusterOf(side.Node), Kind: kind, Name: name}
			if namespace, name, ok := strings.Cut(name, "/"); ok {
				ref.Namespace = namespace
				ref.Name = name
			}
			return &page{redirect: refLink(ref)}, nil
		}
	}
	return &page{template: "policy", Title: "Denied connection", Section: "policies", Every: time.Second, Data: policyView{Explanation: e}}, nil
}

// clusterPolicies lists the policies that one cluster has.
type clusterPolicies struct {
	clusterTag
	Unavailable string
	Notices     []notice
	Problems    []string
	Rows        []policyRow
	Mode        policy.Mode
	Hidden      int
	// Restricted is set if the user does not see all policies.
	Restricted bool
}

type policyRow struct {
	api.Policy
	Link, State string
	Tone        tone
}

func (s *server) policiesPage(r *request) (*page, error) {
	if err := r.only(); err != nil {
		return nil, err
	}
	clusters := each(r.mesh.views, func(v view) clusterPolicies {
		res := detail(s, r, v, []string{"policies"}, policyAge, func(ctx context.Context, c *api.Client) (api.PolicyStatus, error) { return c.PolicyStatus(ctx) })
		all := res.value.Policies
		c := clusterPolicies{clusterTag: r.mesh.tag(v.cluster()), Unavailable: unavailable(res, "policies"), Hidden: max(0, len(all)-maxPolicies)}
		c.Notices, c.Restricted = outdated(res, "policies"), r.restricted()
		c.Mode = res.value.Mode
		c.Problems = slices.Concat(res.value.Problems, res.value.Waiting)
		c.Problems = c.Problems[:min(len(c.Problems), maxMessages)]
		for _, p := range all[:len(all)-c.Hidden] {
			c.Rows = append(c.Rows, policyRowOf(p))
		}
		return c
	})
	return &page{template: "policies", Title: "Policies", Section: "policies", Every: 2 * time.Second, Data: clusters}, nil
}

func policyRowOf(p api.Policy) policyRow {
	row := policyRow{Policy: p, Link: refLink(p.Ref), State: "enforced", Tone: good}
	switch {
	case p.Offered:
		row.State = "not accepted"
		row.Tone = idle
	case p.Ignored:
		row.State = "not enforced"
		row.Tone = warn
	case p.Refused != "":
		row.State = "not fully enforced"
		row.Tone = bad
	case p.Pending:
		row.State = "pending"
		row.Tone = warn
	case p.Audit:
		row.State = "audit"
		row.Tone = warn
	case p.BetweenClusters:
		row.State = "enforced between clusters"
	}
	return row
}
