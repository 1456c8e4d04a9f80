package crdwatch

import (
	"context"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/client-go/rest/fake"
)

func TestRetry(t *testing.T) {
	const event = `{"type":"ADDED","object":{"metadata":{"resourceVersion":"7"}}}`
	for name, tc := range map[string]struct {
		status      int
		existing    string // The CRD exists, but does not serve our version.
		mostPerHour int32
		within      time.Duration
	}{
		"absent":          {http.StatusOK, "", 2, 2 * time.Second},
		"another version": {http.StatusOK, `{"type":"ADDED","object":{"metadata":{"resourceVersion":"3"}}}`, 12, 2 * time.Second},
		"forbidden":       {http.StatusForbidden, "", 250, time.Minute},
		"overloaded":      {http.StatusServiceUnavailable, "", 260, time.Minute},
	} {
		bubble.Test(t, func(t *testing.T) {
			var requests atomic.Int32
			installed := time.Now().Add(time.Hour)
			served := installed.Add(time.Second) // as by a lagging API server
			client := &fake.RESTClient{
				NegotiatedSerializer: serializer.NewCodecFactory(runtime.NewScheme()).WithoutConversion(),
				Client: fake.CreateHTTPClient(func(r *http.Request) (*http.Response, error) {
					requests.Add(1)
					if tc.status != http.StatusOK {
						return &http.Response{StatusCode: tc.status, Body: http.NoBody}, nil
					}
					body, events := io.Pipe()
					context.AfterFunc(r.Context(), func() { events.Close() })
					go io.WriteString(events, tc.existing)
					time.AfterFunc(time.Until(installed), func() { io.WriteString(events, event) })
					return &http.Response{StatusCode: tc.status, Body: body}, nil
				}),
			}
			ctx, cancel := context.WithDeadline(t.Context(), served.Add(tc.within))
			defer cancel()
			_, err := Retry(ctx, client, "things.example.com", func() (any, error) {
				if time.Now().Before(installed) {
					requests.Add(1)
				}
				if time.Now().Before(served) {
					return nil, apierrors.NewNotFound(schema.GroupResource{}, "")
				}
				return nil, nil
			})
			if err != nil || requests.Load() > tc.mostPerHour {
				t.Errorf("%s: %d requests, want at most %d; error %v", name, requests.Load(), tc.mostPerHour, err)
			}
		})
	}
}
