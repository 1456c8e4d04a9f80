package policies

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"causeway/agent/internal/inspectkeys"
	"causeway/k8s/manifest"
	"causeway/observe/api"
	"causeway/policy"
	"causeway/policy/inspection"
)

// Handle registers the local API's policy routes.
func (p *Policies) Handle(mux *http.ServeMux) {
	for route, call := range map[string]func(*http.Request) (any, error){
		"GET " + api.PathPolicies: func(r *http.Request) (any, error) {
			return p.status(r.Context())
		},
		"GET " + api.PathPolicyDrops:                     func(*http.Request) (any, error) { return p.Drops() },
		"GET " + api.PathPolicyRules:                     p.getRules,
		"GET " + api.PathPolicyCA:                        p.getCABundle,
		"POST " + api.PathPolicies:                       p.postPolicies,
		"POST " + api.PathPolicies + api.PathDryRun:      p.postPolicies,
		"DELETE " + api.PathPolicies:                     p.deletePolicies,
		"DELETE " + api.PathPolicies + api.PathDryRun:    p.deletePolicies,
		"POST " + api.PathPolicyExplain:                  p.postExplain,
		"POST " + api.PathPolicyTry:                      p.postTry,
		"PUT " + api.PathPolicyConsent + "/{cluster}":    p.setConsent,
		"DELETE " + api.PathPolicyConsent + "/{cluster}": p.setConsent,
	} {
		mux.HandleFunc(route, func(tr http.ResponseWriter, r *http.Request) {
			body, err := call(r)
			api.Answer(tr, body, err)
		})
	}
}

var errKubernetes = api.Conflict("this cluster's policies come from Kubernetes: use kubectl")

func (p *Policies) readFile(r *http.Request) (*manifest.Set, error) {
	set, err := manifest.ParseRequest(r.Body, manifest.Options{
		Parts: manifest.Policies, Cluster: p.cfg.Node.Cluster, Namespace: r.URL.Query().Get("namespace"),
	})
	if err != nil {
		return nil, api.Invalid("%w", err)
	}
	return set, nil
}

func (p *Policies) postPolicies(r *http.Request) (any, error) {
	if p.cfg.Kubernetes != nil {
		return nil, errKubernetes
	}
	set, err := p.readFile(r)
	if err != nil {
		return nil, err
	}
	if err := checkSizes(set.Policies); err != nil {
		return nil, err
	}
	if err := p.cfg.view().checkPortNames(set.Policies); err != nil {
		return nil, err
	}

	// Secrets come first, so that no policy is enforced without them.
	stored, err := p.cfg.Secrets.Apply(r.Context(), set.Keys, api.IsDryRun(r))
	if err != nil {
		return nil, err
	}

	apply := p.declared.apply
	if api.IsDryRun(r) {
		apply = p.declared.compare
	}
	results, err := apply(r.Context(), set.Policies...)
	return append(stored, results...), err
}

func (p *Policies) deletePolicies(r *http.Request) (any, error) {
	if p.cfg.Kubernetes != nil {
		return nil, errKubernetes
	}
	if name := r.URL.Query().Get("name"); name != "" && !api.IsDryRun(r) {
		if key, ok := inspectkeys.Named(name); ok {
			return p.deleteAll(r.Context(), &manifest.Set{Keys: []inspection.Applied{key}})
		}
		return p.declared.delete(r.Context(), name)
	}

	set, err := p.readFile(r)
	if err != nil {
		return nil, err
	}
	if api.IsDryRun(r) {
		return p.find(r.Context(), set)
	}
	return p.deleteAll(r.Context(), set)
}

// find returns what deleting each of the documents and keys would do.
func (p *Policies) find(ctx context.Context, set *manifest.Set) ([]api.PolicyResult, error) {
	keys, err := p.cfg.Secrets.Apply(ctx, set.Keys, true)
	if err != nil {
		return nil, err
	}
	documents, err := p.declared.compare(ctx, set.Policies...)

	results := append(documents, keys...)
	for i, result := range results {
		results[i].Action = "deleted"
		if result.Action == "created" {
			results[i].Action = api.NotFound
		}
	}
	return results, err
}

// deleteAll deletes nothing if one of the documents or keys does not exist.
func (p *Policies) deleteAll(ctx context.Context, set *manifest.Set) ([]api.PolicyResult, error) {
	if err := p.cfg.Secrets.Find(ctx, set.Keys); err != nil {
		return nil, err
	}

	var names []string
	for _, d := range set.Policies {
		names = append(names, namesOf(d.Ref)[0])
	}
	results, err := p.declared.delete(ctx, names...)
	if err != nil {
		return nil, err
	}

	deleted, err := p.cfg.Secrets.Delete(ctx, set.Keys)
	return append(results, deleted...), err
}

func (p *Policies) postExplain(r *http.Request) (any, error) {
	var q api.PolicyQuestion
	if err := api.Decode(r, &q); err != nil {
		return nil, err
	}
	return p.Explain(r.Context(), q)
}

func (p *Policies) postTry(r *http.Request) (any, error) {
	set, err := p.readFile(r)
	if err != nil {
		return nil, err
	}
	return p.try(r.Context(), set.Policies)
}

func (p *Policies) setConsent(r *http.Request) (any, error) {
	ref := policy.Ref{Cluster: p.cfg.Node.Cluster, Kind: policy.KindConsent, Name: r.PathValue("cluster")}
	if r.Method == http.MethodDelete {
		return p.declared.delete(r.Context(), namesOf(ref)[0])
	}
	if peers := p.cfg.Mesh.Names(); !slices.Contains(peers, ref.Name) {
		return nil, api.Missing("cluster %s is not connected with %.100q; its peers are: %s",
			ref.Cluster, ref.Name, strings.Join(peers, ", "))
	}
	return p.declared.apply(r.Context(), policy.Document{Ref: ref})
}
