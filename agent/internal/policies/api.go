package policies

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"slices"
	"strings"

	"causeway/agent/internal/inspectkeys"
	"causeway/k8s/manifest"
	"causeway/observe/api"
	"causeway/policy"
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
		"DELETE " + api.PathPolicies:                     p.deletePolicies,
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

// readFile returns a file's documents, and its Secrets and ReferenceGrants.
func (p *Policies) readFile(r *http.Request) (documents []policy.Document, keys []inspectkeys.Object, _ error) {
	data, err := io.ReadAll(io.LimitReader(r.Body, api.MaxBody+1))
	if err != nil || len(data) > api.MaxBody {
		return nil, nil, api.Invalid("the file exceeds %d bytes or was truncated", api.MaxBody)
	}
	namespace := r.URL.Query().Get("namespace")
	keys, data, err = inspectkeys.Split(data, namespace)
	if err == nil && (keys == nil || data != nil) {
		documents, err = manifest.ParsePolicies(p.cfg.Node.Cluster, namespace, data)
	}
	if err != nil {
		return nil, nil, api.Invalid("%w", err)
	}
	return documents, keys, nil
}

func (p *Policies) postPolicies(r *http.Request) (any, error) {
	if p.cfg.Kubernetes != nil {
		return nil, errKubernetes
	}
	documents, keys, err := p.readFile(r)
	if err = cmp.Or(err, checkSizes(documents)); err != nil {
		return nil, err
	}
	// Secrets come first, so that no policy is enforced without them.
	stored, err := p.cfg.Secrets.Apply(r.Context(), keys)
	if err != nil {
		return nil, err
	}
	results, err := p.declared.apply(r.Context(), documents...)
	return append(stored, results...), err
}

func (p *Policies) deletePolicies(r *http.Request) (any, error) {
	if p.cfg.Kubernetes != nil {
		return nil, errKubernetes
	}
	if name := r.URL.Query().Get("name"); name != "" {
		if key, ok := inspectkeys.Named(name); ok {
			return p.deleteAll(r.Context(), nil, []inspectkeys.Object{key})
		}
		return p.declared.delete(r.Context(), name)
	}
	documents, keys, err := p.readFile(r)
	if err != nil {
		return nil, err
	}
	var names []string
	for _, d := range documents {
		names = append(names, namesOf(d.Ref)[0])
	}
	return p.deleteAll(r.Context(), names, keys)
}

// deleteAll deletes nothing if one of the documents or keys does not exist.
func (p *Policies) deleteAll(
	ctx context.Context, names []string, keys []inspectkeys.Object,
) ([]api.PolicyResult, error) {
	if err := p.cfg.Secrets.Find(ctx, keys); err != nil {
		return nil, err
	}
	results, err := p.declared.delete(ctx, names...)
	if err != nil {
		return nil, err
	}
	deleted, err := p.cfg.Secrets.Delete(ctx, keys)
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
	documents, _, err := p.readFile(r)
	if err != nil {
		return nil, err
	}
	return p.try(r.Context(), documents)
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
