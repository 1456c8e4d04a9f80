// Package crdwatch waits for a CustomResourceDefinition to be installed.
//
// A reflector retries a missing resource forever, which on a large cluster adds
// up to hundreds of 404s per second. One idle watch on the CRD replaces them.
package crdwatch

import (
	"context"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/rest"

	"causeway/internal/wait"
)

const (
	// An API server may serve a resource some seconds after its CRD changes, so
	// a change is followed by retries at doubling intervals within these bounds.
	firstRetry = 100 * time.Millisecond
	maxRetry   = 30 * time.Second

	definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
	// metadataOnly omits the schema, which can be hundreds of kilobytes.
	metadataOnly = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json"
)

// Retry calls try until its error is not NotFound, or ctx ends. Between calls
// it waits for a change of the named CRD, such as "agentqueries.causeway.io".
// If the CRD cannot be watched, as when RBAC rules forbid that, it
// backs off to one call every 30 to 60 seconds. The client may be for any group.
func Retry[T any](ctx context.Context, client rest.Interface, name string, try func() (T, error)) (T, error) {
	result, err := try()
	if !apierrors.IsNotFound(err) {
		return result, err
	}
	ctx, cancel := context.WithCancel(ctx)
	changed := make(chan struct{}, 1)
	interrupted := make(chan struct{}, 1)
	done := make(chan struct{})
	go func() {
		defer close(done)
		Follow(ctx, client, name, func(*metav1.ObjectMeta) { wait.Notify(changed) }, func() { wait.Notify(interrupted) })
	}()
	defer func() { cancel(); <-done }()

	var retry <-chan time.Time
	var delay time.Duration
	for apierrors.IsNotFound(err) {
		select {
		case <-ctx.Done():
			return result, ctx.Err()
		case <-interrupted: // Lets the caller notice an API server outage.
		case <-changed:
			delay = firstRetry
			retry = time.After(delay)
		case <-retry:
			delay *= 2
			if delay <= maxRetry {
				retry = time.After(delay)
			}
		}
		result, err = try()
	}
	return result, err
}

// Find returns NotFound unless the CRD exists.
func Find(ctx context.Context, client rest.Interface, name string) error {
	_, err := client.Get().AbsPath(definitions, name).SetHeader("Accept", metadataOnly).DoRaw(ctx)
	return err
}

// Follow calls changed for each new version of the CRD, and interrupted at each
// end of the watch, until ctx ends.
func Follow(
	ctx context.Context, client rest.Interface, name string, changed func(*metav1.ObjectMeta), interrupted func(),
) {
	version := ""
	delay := firstRetry
	for {
		start := time.Now()
		err := watchOnce(ctx, client, name, func(crd *metav1.ObjectMeta) {
			if crd.ResourceVersion != version {
				version = crd.ResourceVersion
				changed(crd)
			}
		})
		interrupted()
		switch {
		case apierrors.IsForbidden(err), apierrors.IsNotFound(err):
			delay = max(delay, maxRetry/8)
		case time.Since(start) > maxRetry:
			delay = firstRetry
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(delay + rand.N(delay)):
		}
		delay = min(2*delay, maxRetry)
	}
}

// watchOnce reports the CRD's versions, starting with the current one.
func watchOnce(ctx context.Context, client rest.Interface, name string, seen func(*metav1.ObjectMeta)) error {
	body, err := client.Get().AbsPath(definitions).
		Param("watch", "true").Param("resourceVersion", "0").Param("fieldSelector", "metadata.name="+name).
		SetHeader("Accept", metadataOnly).Stream(ctx)
	if err != nil {
		return err
	}
	defer body.Close()
	for events := json.NewDecoder(body); ; {
		var event struct {
			Type   watch.EventType
			Object metav1.PartialObjectMetadata
		}
		if err := events.Decode(&event); err != nil {
			return err
		}
		switch event.Type {
		case watch.Added, watch.Modified:
			seen(&event.Object.ObjectMeta)
		case watch.Error:
			return errors.New("the API server closed the watch")
		}
	}
}
