package watch

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/k8s"
	"causeway/lb"
)

// MirrorService is the node API's service for [MirrorGuard].
const MirrorService = "causeway.mirror.v1.Objects"

// controllerTimeout is how long the controller may be unavailable before an agent
// tries its own permissions. It has them while the installation changes.
const controllerTimeout = 3 * time.Second

// writeRequest applies an object, or deletes it if Object is empty.
type writeRequest struct {
	Resource string          `json:"resource"`
	Name     lb.Name         `json:"name"`
	Object   json.RawMessage `json:"object,omitempty"`
}

// writeResponse has the written object, a rejection, or another error.
type writeResponse struct {
	Object   json.RawMessage `json:"object,omitempty"`
	Rejected *metav1.Status  `json:"rejected,omitempty"`
	Error    string          `json:"error,omitempty"`
}

// mirrorPaths has the API path of each resource that is written.
var mirrorPaths = map[string]string{
	"services":                      "/api/v1",
	"endpointslices":                "/apis/discovery.k8s.io/v1",
	v1beta1.ServiceImportPluralName: "/apis/" + v1beta1.GroupVersion.String(),
}

// send makes a request for r's object, and returns the response's body.
func (r writeRequest) send(ctx context.Context, request *rest.Request) ([]byte, error) {
	result := request.AbsPath(mirrorPaths[r.Resource]).Namespace(r.Name.Namespace).Resource(r.Resource).
		Name(r.Name.Name).Do(ctx)
	body, _ := result.Raw()
	return body, result.Error() // Only this error has the API server's message.
}

// execute needs a client that speaks JSON.
func (r writeRequest) execute(ctx context.Context, client rest.Interface) ([]byte, error) {
	if len(r.Object) == 0 {
		return r.send(ctx, client.Delete())
	}
	return r.send(ctx, client.Patch(types.ApplyPatchType).Param("fieldManager", k8s.ManagedBy).Param("force", "true").
		Body([]byte(r.Object)))
}

// mirrorWriter writes EndpointSlices, derived Services and ServiceImports for one
// goroutine, through the controller if there is one.
type mirrorWriter struct {
	direct     rest.Interface
	controller func(context.Context, []byte) ([]byte, error)
	// failingSince is zero while the controller responds.
	failingSince time.Time
}

// apply creates or updates an object by server-side apply, and decodes the result
// into written.
func (w *mirrorWriter) apply(ctx context.Context, resource string, name lb.Name, o any, written runtime.Object) error {
	body, err := json.Marshal(o)
	if err != nil {
		return err
	}
	if body, err = w.write(ctx, writeRequest{resource, name, body}); err != nil {
		return describeError(err, resource, name)
	}
	return json.Unmarshal(body, written)
}

// remove deletes an object if it exists.
func (w *mirrorWriter) remove(ctx context.Context, resource string, name lb.Name) error {
	_, err := w.write(ctx, writeRequest{Resource: resource, Name: name})
	if apierrors.IsNotFound(err) {
		return nil
	}
	return describeError(err, resource, name)
}

func (w *mirrorWriter) write(ctx context.Context, r writeRequest) ([]byte, error) {
	if w.controller == nil {
		return r.execute(ctx, w.direct)
	}
	response, err := w.delegate(ctx, r)
	if err == nil {
		w.failingSince = (time.Time{})
		if response.Rejected != nil {
			return nil, &apierrors.StatusError{ErrStatus: *response.Rejected}
		}
		return response.Object, nil
	}
	if w.failingSince.IsZero() {
		w.failingSince = time.Now()
	}
	if time.Since(w.failingSince) > controllerTimeout {
		if body, err := r.execute(ctx, w.direct); !apierrors.IsForbidden(err) {
			return body, err
		}
	}
	return nil, fmt.Errorf("the controller, which writes it, is unavailable: %w", err)
}

func (w *mirrorWriter) delegate(ctx context.Context, r writeRequest) (response writeResponse, err error) {
	body, err := json.Marshal(r)
	if err == nil {
		body, err = w.controller(ctx, body)
	}
	if err == nil {
		err = json.Unmarshal(body, &response)
	}
	if response.Error != "" {
		err = errors.New(response.Error)
	}
	return response, err
}

// isRejection reports whether the API server or the controller has responded, so
// that other writes may succeed.
func isRejection(err error) bool { return errors.As(err, new(apierrors.APIStatus)) }
