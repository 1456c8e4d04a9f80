package certmanager

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"sigs.k8s.io/yaml"

	"causeway/identity/spiffe/upstream"
	"causeway/internal/dev/testenv/bubble"
)

func TestCertificateRequestProgress(t *testing.T) {
	const approved = `{type: Approved, status: "True"}, `
	for conditions, want := range map[string]string{
		``:       "waiting for approval",
		approved: "waiting for the issuer",
		approved + `{type: Ready, status: "False", reason: Pending, message: m}`: "waiting for the issuer: m",
		approved + `{type: Ready, status: "False", reason: Failed, message: m}`:  "error: failed: m",
		approved + `{type: Ready, status: "True"}`:                               "",
		`{type: Denied, status: "True", reason: policy, message: m}`:             "error: denied by policy: m",
		`{type: InvalidRequest, status: "True", message: m}`:                     "error: invalid: m",
	} {
		var status certificateRequestStatus
		text, err := yaml.YAMLToJSON([]byte(`{certificate: eA==, conditions: [` + strings.TrimSuffix(conditions, ", ") + `]}`))
		if err != nil || json.Unmarshal(text, &status) != nil {
			t.Fatalf("%s: %v", conditions, err)
		}
		got, err := status.progress()
		if err != nil {
			got = "error: " + err.Error()
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", conditions, got, want)
		}
	}
}

// oneRequest holds at most one CertificateRequest. Its second Get fails, and
// later ones see the result of react.
type oneRequest struct {
	dynamic.ResourceInterface
	object *unstructured.Unstructured
	react  func(*unstructured.Unstructured)
	gets   int
}

func (f *oneRequest) Create(
	_ context.Context, object *unstructured.Unstructured, _ metav1.CreateOptions, _ ...string,
) (*unstructured.Unstructured, error) {
	if f.object != nil {
		return nil, errors.New("it already exists")
	}
	f.object = object.DeepCopy()
	f.object.SetUID("ours")
	return f.object.DeepCopy(), nil
}

func (f *oneRequest) Get(context.Context, string, metav1.GetOptions, ...string) (*unstructured.Unstructured, error) {
	f.gets++
	if f.gets == 2 {
		f.react(f.object)
		return nil, errors.New("connection refused")
	}
	return f.object.DeepCopy(), nil
}

func (f *oneRequest) Delete(ctx context.Context, name string, o metav1.DeleteOptions, _ ...string) error {
	if ctx.Err() != nil || f.object == nil || (o.Preconditions != nil && *o.Preconditions.UID != f.object.GetUID()) {
		return apierrors.NewNotFound(schema.GroupResource{}, name)
	}
	f.object = nil
	return nil
}

func TestCertificateRequestIsCleanedUp(t *testing.T) {
	set := func(condition string) func(*unstructured.Unstructured) {
		return func(request *unstructured.Unstructured) {
			request.Object["status"] = map[string]any{
				"certificate": "c2lnbmVk", "conditions": []any{map[string]any{"type": condition, "status": "True"}},
			}
		}
	}
	const replaced = "deleted before it was signed"
	for want, react := range map[string]func(*unstructured.Unstructured){
		"signed <nil>":      set("Ready"),
		"denied":            set("Denied"),
		"timed out":         set("Approved"),
		"deadline exceeded": set("None"), // Approval has no time limit.
		replaced:            func(request *unstructured.Unstructured) { request.SetUID("another leader's") },
	} {
		bubble.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*issuerTimeout+time.Millisecond)
			defer cancel()
			api := &oneRequest{object: &unstructured.Unstructured{}, react: react} // with a crash's leftover
			response, err := certManager{api, "system", "ca", &upstream.Spec{}}.
				Sign(ctx, upstream.Request{CSR: "CSR", Waiting: func(string) {}})
			if got := fmt.Sprintln(response.Chain, err); !strings.Contains(got, want) || (api.object != nil) != (want == replaced) {
				t.Errorf("got %q, want %q; left: %v", got, want, api.object)
			}
		})
	}
}
