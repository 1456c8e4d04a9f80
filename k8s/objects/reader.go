package objects

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/rest"

	"causeway/internal/kinds"
	"causeway/k8s/internal/watch"
	"causeway/lb/routing"
)

// ErrForbidden is returned by a [Reader] for objects that RBAC hides.
var ErrForbidden = errors.New("access denied")

// Reader gets and lists the kinds that a [Client] caches, with all their fields. It
// neither watches nor writes. It is safe for concurrent use.
type Reader struct{ c *Client }

// NewReader returns a reader without connecting.
func NewReader(cfg *rest.Config) (*Reader, error) {
	c, err := New(Config{REST: cfg, Gateway: true, userAgent: "clustermesh"})
	return &Reader{c}, err
}

// pageSize is kubectl's.
const pageSize = "500"

// List returns a kind's objects that match a label selector, in one namespace or,
// if that is empty, in all. A kind whose CRD is not installed has none.
func (r *Reader) List(ctx context.Context, kind, namespace, labels string) (all []Object, err error) {
	res := r.c.resources[kind]
	for next := ""; ; {
		page, err := r.read(ctx, res, func(request *rest.Request) *rest.Request {
			return request.NamespaceIfScoped(namespace, namespace != "").
				Param("labelSelector", labels).Param("limit", pageSize).Param("continue", next)
		})
		if page == nil {
			return nil, err
		}
		err = meta.EachListItem(page, func(o runtime.Object) error {
			all = append(all, o.(Object))
			return nil
		})
		next = page.(metav1.ListInterface).GetContinue()
		if next == "" || err != nil {
			return all, err
		}
	}
}

// Get returns a namespaced object, or nil if it does not exist.
func (r *Reader) Get(ctx context.Context, id routing.ID) (Object, error) {
	if id.Name == "" || len(rest.IsValidPathSegmentName(id.Name))+len(rest.IsValidPathSegmentName(id.Namespace)) > 0 {
		return nil, nil
	}
	got, err := r.read(ctx, r.c.resources[id.Kind], func(request *rest.Request) *rest.Request {
		return request.Namespace(id.Namespace).Name(id.Name)
	})
	o, _ := got.(Object)
	return o, err
}

// GetStripped is like Get, but returns the object as a [Client] would cache it.
func (r *Reader) GetStripped(ctx context.Context, id routing.ID) (Object, error) {
	o, err := r.Get(ctx, id)
	if o != nil {
		strip(o)
	}
	return o, err
}

// read returns nil without an error if there is no such object or resource.
func (r *Reader) read(
	ctx context.Context, res *resource, narrow func(*rest.Request) *rest.Request,
) (runtime.Object, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	got, err := watch.FirstServed(&res.served, len(res.clients), func(i int) (runtime.Object, error) {
		return narrow(res.clients[i].Get().Resource(res.Resource)).Do(ctx).Get()
	})
	switch {
	case err == nil:
		return got, nil
	case apierrors.IsNotFound(err) && res.Custom(), apierrors.IsForbidden(err) && res.Custom() && r.isAbsent(ctx, res.Kind):
		return nil, nil
	case apierrors.IsNotFound(err) && !apierrors.IsUnexpectedServerError(err):
		return nil, nil
	case apierrors.IsForbidden(err):
		err = ErrForbidden
	}
	return nil, fmt.Errorf("cannot read %s: %w", res.Resource, err)
}

func (r *Reader) isAbsent(ctx context.Context, k kinds.Kind) bool {
	return !slices.ContainsFunc(k.Versions, func(version string) bool {
		return !r.lacks(ctx, path.Join("/apis", k.Group, version), k.Resource)
	})
}

// NewObject returns an empty object of one of the cached kinds, or nil.
func NewObject(apiVersion, kind string) Object {
	for _, k := range kinds.For(kinds.Pool | kinds.Controls | kinds.Gateway) {
		matches := func(version string) bool { return path.Join(k.Group, version) == apiVersion }
		if k.Name == kind && slices.ContainsFunc(k.Versions, matches) {
			return withTypes(k).example
		}
	}
	return nil
}
