package install

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"

	"causeway/internal/dev/testenv/bubble"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/progress"
)

func TestServerErrorsAreRetried(t *testing.T) {
	e := kube.OfKind("v1", "Namespace")
	e.SetName("shop")
	object, _ := e.MarshalJSON()
	for _, c := range []struct {
		name, method             string
		code, failures, requests int
		fails                    bool
	}{
		{"slow read", http.MethodGet, 504, 1, 3, false},
		{"slow apply", http.MethodPatch, 500, 2, 6, false},
		{"outage", http.MethodPatch, 504, 100, 3, true},
		{"forbidden", http.MethodGet, 403, 1, 1, true},
		{"create", http.MethodPost, 504, 1, 1, true},
	} {
		bubble.Test(t, func(t *testing.T) {
			requests := 0
			server := roundTripper(func(r *http.Request) (*http.Response, error) {
				if r.Method != http.MethodGet {
					if body, _ := io.ReadAll(r.Body); !bytes.Contains(body, []byte("shop")) {
						t.Errorf("%s: the body is %q", c.name, body)
					}
				}
				w := httptest.NewRecorder()
				w.Header().Set("Content-Type", "application/json")
				if r.Method == c.method {
					requests++
					if requests <= c.failures {
						w.WriteHeader(c.code)
						_, _ = w.WriteString(`{"kind":"Status","apiVersion":"v1","status":"Failure","message":"injected","code":` +
							strconv.Itoa(c.code) + "}")
						return w.Result(), nil
					}
				}
				_, _ = w.Write(object)
				return w.Result(), nil
			})
			cluster, err := Open(&rest.Config{Host: "http://127.0.0.1", Transport: server})
			if err != nil {
				t.Fatal(err)
			}
			if c.method == http.MethodPost {
				_, err = cluster.api.Resource(e).Create(t.Context(), e.Unstructured, metav1.CreateOptions{})
			} else {
				err = cluster.api.Apply(t.Context(), []kube.Entry{e, e}, false, false, func(progress.Step) {})
			}
			if requests != c.requests || (err != nil) != c.fails || (c.fails && !strings.Contains(err.Error(), "injected")) {
				t.Errorf("%s: %d requests and error %v, want %d and failure %t", c.name, requests, err, c.requests, c.fails)
			}
		})
	}
}
