package objects

import (
	"context"
	"encoding/json"
	"reflect"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

// FieldManager owns the fields that the controller writes.
const FieldManager = "causeway-controller"

const (
	requestTimeout  = 30 * time.Second
	definitionsPath = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
)

// PatchStatus replaces an object's status. It fails with a conflict unless the
// object still has o's resource version. An update would not do: for built-in
// kinds it also stores the metadata, which the cache has stripped.
func (c *Client) PatchStatus(ctx context.Context, o Object) error {
	r := c.resources[IDOf(o).Kind]
	return send(ctx, r.client().Patch(types.JSONPatchType).NamespaceIfScoped(o.GetNamespace(), o.GetNamespace() != "").
		Resource(r.Resource).Name(o.GetName()).SubResource("status").Param("fieldManager", FieldManager),
		[]map[string]any{
			{"op": "replace", "path": "/metadata/resourceVersion", "value": o.GetResourceVersion()},
			{"op": "add", "path": "/status", "value": reflect.ValueOf(o).Elem().FieldByName("Status").Interface()},
		})
}

// DeleteService deletes a Service, but not a newer one of the same name.
func (c *Client) DeleteService(ctx context.Context, s Object) error {
	err := send(ctx,
		c.core().Delete().Namespace(s.GetNamespace()).Resource("services").Name(s.GetName()).
			SetHeader("Content-Type", runtime.ContentTypeJSON),
		metav1.NewPreconditionDeleteOptions(string(s.GetUID())))
	if superseded(err) {
		return nil
	}
	return err
}

// PolicyDefinition asks the API server for the UID of the RoutePolicy CRD. It is
// empty if that does not exist or is being deleted.
func (c *Client) PolicyDefinition(ctx context.Context) (types.UID, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	body, err := c.core().Get().AbsPath(definitionsPath, routepolicy.CRDName).
		SetHeader("Accept", "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json").DoRaw(ctx)
	var crd metav1.PartialObjectMetadata
	if err == nil {
		err = json.Unmarshal(body, &crd)
	}
	if apierrors.IsNotFound(err) || crd.DeletionTimestamp != nil {
		return "", nil
	}
	return crd.UID, err
}

// apply creates or updates an object by forced server-side apply.
func (c *Client) apply(ctx context.Context, apiPath, resource string, o Object) error {
	return send(ctx,
		c.core().Patch(types.ApplyPatchType).AbsPath(apiPath).Namespace(o.GetNamespace()).Resource(resource).
			Name(o.GetName()).
			Param("fieldManager", FieldManager).Param("force", "true"), o)
}

func (c *Client) createEvent(ctx context.Context, e *corev1.Event) error {
	return send(ctx,
		c.core().Post().Namespace(e.Namespace).Resource("events").SetHeader("Content-Type", runtime.ContentTypeJSON), e)
}

func (c *Client) core() rest.Interface { return c.resources[routing.KindService].client() }

func send(ctx context.Context, request *rest.Request, body any) error {
	encoded, err := json.Marshal(body)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return request.Body(encoded).Do(ctx).Error()
}

// superseded reports that the object has changed, which its watch will deliver.
func superseded(err error) bool { return apierrors.IsConflict(err) || apierrors.IsNotFound(err) }

// rejected reports that the same request would fail again.
func rejected(err error) bool {
	return apierrors.IsInvalid(err) || apierrors.IsBadRequest(err) || apierrors.IsRequestEntityTooLargeError(err)
}
