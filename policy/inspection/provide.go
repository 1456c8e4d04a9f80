package inspection

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"causeway/policy"
)

// ErrNotFound means that a Secret does not exist.
var ErrNotFound = errors.New("it does not exist")

// Rejection is an error that retrying will not resolve. It is reported for the
// one Secret, while any other error fails the whole request.
type Rejection string

func (r Rejection) Error() string { return string(r) }

// Objects reads a cluster's objects.
type Objects interface {
	// Secret returns a Secret's items, or ErrNotFound.
	Secret(ctx context.Context, namespace, name string) (map[string][]byte, error)
	// Grants returns the ReferenceGrants of a namespace.
	Grants(ctx context.Context, namespace string) ([]Grant, error)
	// Root returns the cluster's root CA, and creates it on first use.
	Root(ctx context.Context) (*Root, error)
}

// Grant is the spec of a Gateway API ReferenceGrant.
type Grant struct {
	From []GrantEnd `json:"from"`
	To   []GrantEnd `json:"to"`
}

// GrantEnd is an entry of a grant's from or to.
type GrantEnd struct {
	Group     string `json:"group"`
	Kind      string `json:"kind"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name,omitempty"`
}

// permits ignores the namespace for cluster-wide policies, although the API
// requires one.
func (g Grant) permits(use policy.SecretUse) bool {
	from := func(e GrantEnd) bool {
		if use.From == "" {
			return e.Group == "cilium.io" && e.Kind == policy.KindCiliumClusterwide
		}
		return e.Group == "cilium.io" && e.Kind == policy.KindCilium && e.Namespace == use.From
	}
	to := func(e GrantEnd) bool {
		return e.Group == "" && e.Kind == "Secret" && (e.Name == "" || e.Name == use.Name)
	}
	return slices.ContainsFunc(g.From, from) && slices.ContainsFunc(g.To, to)
}

// RulesFor returns the rules of a policy that need keys on a node with these
// pods. A policy in audit mode has none.
func RulesFor(p *policy.Policy, pods []policy.End) (rules []*policy.Inspection) {
	for i := range p.Specs {
		spec := &p.Specs[i]
		if !p.Audit && spec.NeedsKeys() && slices.ContainsFunc(pods, func(pod policy.End) bool { return spec.About(&pod) }) {
			rules = slices.AppendSeq(rules, spec.Inspections())
		}
	}
	return rules
}

// Uses returns the references of rules, each once.
func Uses(rules []*policy.Inspection) (all []policy.SecretUse) {
	seen := map[policy.SecretUse]bool{}
	for _, rule := range rules {
		for use := range rule.Secrets() {
			if !seen[use] {
				all = append(all, use)
				seen[use] = true
			}
		}
	}
	return all
}

// AnyName is the domain of a rule that needs a CA without DNS name constraints.
const AnyName = "*"

// Domains returns the sorted name constraints of a CA for rules.
func Domains(rules []*policy.Inspection) (all []string) {
	for _, rule := range rules {
		if rule.Issue && rule.AnyName {
			all = append(all, AnyName)
		}
		for _, name := range rule.ServerNames {
			if domain := name.Domain(); rule.Issue && domain != "" {
				all = append(all, domain)
			}
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// Provide returns the keys for a node's rules. At a limit, it prefers those that
// the node has, and then earlier rules.
func Provide(ctx context.Context, objects Objects, node string, rules []*policy.Inspection, request Request, now time.Time) (Response, error) {
	var r Response
	spent := budget{uses: map[string]int{}, bytes: map[string]int{}}
	uses := heldFirst(Uses(rules), request.Held)
	for _, use := range uses {
		omit, err := spent.admit(use)
		if omit {
			continue
		}
		var s Secret
		if err == nil {
			s, err = read(ctx, objects, use, uses, now)
		}
		if err == nil {
			err = spent.charge(s)
		}
		switch _, rejected := errors.AsType[Rejection](err); {
		case err == nil:
		case rejected, errors.Is(err, ErrNotFound):
			s = Secret{Use: use, Problem: err.Error(), NotFound: !rejected}
		default:
			return Response{}, fmt.Errorf("reading %s: %w", use, err)
		}
		r.Secrets = append(r.Secrets, s)
	}
	var domains []string
	domains, r.CAProblem = constraints(rules, request.Current)
	if len(domains) == 0 {
		return r, nil
	}
	if domains[0] == AnyName {
		domains = nil
	}
	root, err := objects.Root(ctx)
	if err == nil {
		err = root.supply(&r, node, domains, request, now)
	}
	switch _, rejected := errors.AsType[Rejection](err); {
	case rejected: // No policy has caused this, so it is also the node's problem.
		r.CAProblem, r.CAWarning = err.Error(), err.Error()
	case err != nil:
		return Response{}, fmt.Errorf("issuing the inspection CA of node %s: %w", node, err)
	}
	return r, nil
}

// read checks the grant first, so that a policy cannot find out which Secrets
// another namespace has.
func read(
	ctx context.Context, objects Objects, use policy.SecretUse, all []policy.SecretUse, now time.Time,
) (Secret, error) {
	if use.From != use.Namespace {
		grants, err := objects.Grants(ctx, use.Namespace)
		if err != nil {
			return Secret{}, err
		}
		if !slices.ContainsFunc(grants, func(g Grant) bool { return g.permits(use) }) {
			return Secret{}, notGranted(use, all, grants)
		}
	}
	items, err := objects.Secret(ctx, use.Namespace, use.Name)
	if err != nil {
		return Secret{}, err
	}
	return extract(use, items, now)
}

// maxSuggested bounds the Secrets that the error for one of them names.
const maxSuggested = 4

// notGranted returns an error with the grant to create. That also covers the other
// Secrets that the same policies lack in the namespace, so that it takes one step.
func notGranted(use policy.SecretUse, all []policy.SecretUse, grants []Grant) error {
	kind := policy.KindCilium
	namespace := use.From
	from := policy.KindCilium + " in namespace " + use.From
	if use.From == "" {
		kind = policy.KindCiliumClusterwide
		namespace = use.Namespace
		from = policy.KindCiliumClusterwide
	}
	var to []string
	for _, u := range slices.Concat([]policy.SecretUse{use}, all) {
		if len(to) == maxSuggested || u.From != use.From || u.Namespace != use.Namespace {
			continue
		}
		entry := fmt.Sprintf(`{group: "", kind: Secret, name: %q}`, u.Name)
		if !slices.Contains(to, entry) && !slices.ContainsFunc(grants, func(g Grant) bool { return g.permits(u) }) {
			to = append(to, entry)
		}
	}
	return reject("no ReferenceGrant in namespace %s allows references from %s: "+
		"create one there with the spec {from: [{group: cilium.io, kind: %s, namespace: %q}], to: [%s]}",
		use.Namespace, from, kind, namespace, strings.Join(to, ", "))
}
