package objects

import (
	"context"
	"encoding/json"
	"fmt"
	"path"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/internal/kinds"
	"causeway/k8s/manifestfile"
)

// Query selects objects of any kind. Empty fields select all.
type Query struct {
	Kind            kinds.Kind
	Namespace, Name string
	// MetadataOnly leaves out the spec and the status.
	MetadataOnly bool
}

// Find returns objects in the form that they have in files. A kind whose CRD is not
// installed has none.
func (r *Reader) Find(ctx context.Context, q Query) ([]manifestfile.Item, error) {
	for _, version := range q.Kind.Versions {
		root := path.Join("/apis", q.Kind.Group, version)
		if q.Kind.Group == "" {
			root = "/api/" + version
		}
		found, err := r.findIn(ctx, root, path.Join(q.Kind.Group, version), q)
		switch forbidden := apierrors.IsForbidden(err); {
		case err == nil:
			return found, nil
		case q.Kind.Custom() && (apierrors.IsNotFound(err) || (forbidden && r.lacks(ctx, root, q.Kind.Resource))):
			continue
		case forbidden:
			err = ErrForbidden
		}
		return nil, fmt.Errorf("cannot read %s: %w", q.Kind.Resource, err)
	}
	return nil, nil
}

func (r *Reader) findIn(ctx context.Context, root, apiVersion string, q Query) (all []manifestfile.Item, err error) {
	accept := runtime.ContentTypeJSON
	if q.MetadataOnly {
		accept += ";as=PartialObjectMetadataList;g=meta.k8s.io;v=v1," + accept
	}
	for next := ""; ; {
		request := r.c.core().Get().AbsPath(root).NamespaceIfScoped(q.Namespace, q.Namespace != "").
			Resource(q.Kind.Resource).SetHeader("Accept", accept).Timeout(requestTimeout).
			Param("limit", pageSize).Param("continue", next)
		if q.Name != "" {
			request.Param("fieldSelector", "metadata.name="+q.Name)
		}
		var page struct {
			Metadata metav1.ListMeta
			Items    []map[string]json.RawMessage
		}
		body, err := request.DoRaw(ctx)
		if err == nil {
			err = json.Unmarshal(body, &page)
		}
		if err != nil {
			return nil, err
		}
		for _, fields := range page.Items {
			fields["apiVersion"], fields["kind"] = fmt.Appendf(nil, "%q", apiVersion), fmt.Appendf(nil, "%q", q.Kind.Name)
			text, _ := json.Marshal(fields) // It was decoded from JSON.
			all = append(all, manifestfile.Item{APIVersion: apiVersion, Kind: q.Kind.Name, JSON: text})
		}
		next = page.Metadata.Continue
		if next == "" {
			return all, nil
		}
	}
}

// lacks asks the discovery API, which every user may read. RBAC rejects a request
// before the API server finds that its CRD is not installed.
func (r *Reader) lacks(ctx context.Context, root, resource string) bool {
	var served metav1.APIResourceList
	body, err := r.c.core().Get().AbsPath(root).SetHeader("Accept", runtime.ContentTypeJSON).
		Timeout(requestTimeout).DoRaw(ctx)
	return apierrors.IsNotFound(err) || (err == nil && json.Unmarshal(body, &served) == nil &&
		!slices.ContainsFunc(served.APIResources, func(a metav1.APIResource) bool { return a.Name == resource }))
}
