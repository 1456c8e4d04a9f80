// Package certmanager has cert-manager sign a certificate.
package certmanager

import (
	"context"
	"errors"
	"fmt"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"

	"causeway/identity/spiffe/upstream"
	"causeway/internal/wait"
)

const (
	certManagerTimeout = 10 * time.Second
	// issuerTimeout is how long an approved request may stay pending before a new
	// one replaces it. Approval has no limit, because a person may give it.
	issuerTimeout = time.Hour
)

// New returns a signer that creates a CertificateRequest. Its name is
// fixed, so that RBAC can name it and a crash leaves at most one behind.
func New(cfg *rest.Config, namespace, name string, issuer *upstream.Spec) (upstream.Signer, error) {
	rc := rest.CopyConfig(cfg)
	rc.Timeout = certManagerTimeout
	client, err := dynamic.NewForConfig(rc)
	if err != nil {
		return nil, err
	}
	resource := schema.GroupVersionResource{Group: "cert-manager.io", Version: "v1", Resource: "certificaterequests"}
	return certManager{client.Resource(resource).Namespace(namespace), namespace, name, issuer}, nil
}

type certManager struct {
	requests        dynamic.ResourceInterface
	namespace, name string
	issuer          *upstream.Spec
}

func (c certManager) Sign(ctx context.Context, r upstream.Request) (upstream.Response, error) {
	response, err := c.sign(ctx, r)
	if err != nil {
		err = errors.New(c.describe(err.Error()))
	}
	return response, err
}

func (c certManager) describe(state string) string {
	return "CertificateRequest " + c.namespace + "/" + c.name + ": " + state
}

func (c certManager) sign(ctx context.Context, r upstream.Request) (upstream.Response, error) {
	created, err := c.create(ctx, r)
	if err != nil {
		return upstream.Response{}, err
	}
	defer func() { // If this fails, the next attempt deletes it.
		_ = c.requests.Delete(context.WithoutCancel(ctx), c.name,
			*metav1.NewPreconditionDeleteOptions(string(created.GetUID())))
	}()
	deadline := time.Now().Add(issuerTimeout)
	pauses := wait.NewBackoff(250*time.Millisecond, 5*time.Second)
	for wait.Sleep(ctx, pauses.NextBackOff()) {
		current, err := c.requests.Get(ctx, c.name, metav1.GetOptions{})
		if apierrors.IsNotFound(err) || (err == nil && current.GetUID() != created.GetUID()) {
			return upstream.Response{}, errors.New("it was deleted before it was signed")
		}
		if err != nil {
			r.Waiting(c.describe(err.Error()))
			continue
		}
		var request struct {
			Status certificateRequestStatus `json:"status"`
		}
		if err := runtime.DefaultUnstructuredConverter.FromUnstructured(current.Object, &request); err != nil {
			return upstream.Response{}, err
		}
		status := request.Status
		pending, err := status.progress()
		switch {
		case pending == "":
			return upstream.Response{Chain: string(status.Certificate), Roots: string(status.CA)}, err
		case status.condition("Approved").Status != metav1.ConditionTrue:
			deadline = time.Now().Add(issuerTimeout)
		case time.Now().After(deadline):
			return upstream.Response{}, fmt.Errorf("timed out: %s", pending)
		}
		r.Waiting(c.describe(pending))
	}
	return upstream.Response{}, ctx.Err()
}

func (c certManager) create(ctx context.Context, r upstream.Request) (*unstructured.Unstructured, error) {
	// The key of an earlier leader's request is gone.
	if err := c.requests.Delete(ctx, c.name, metav1.DeleteOptions{}); err != nil && !apierrors.IsNotFound(err) {
		return nil, err
	}
	spec, err := runtime.DefaultUnstructuredConverter.ToUnstructured(&certificateRequestSpec{
		Request: []byte(r.CSR), Duration: r.Lifetime.String(), IsCA: true,
		Usages:    []string{"digital signature", "cert sign", "crl sign"},
		IssuerRef: map[string]string{"group": c.issuer.Group, "kind": c.issuer.Kind, "name": c.issuer.Name},
	})
	if err != nil {
		return nil, err
	}
	request := &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "cert-manager.io/v1", "kind": "CertificateRequest", "spec": spec,
	}}
	request.SetName(c.name)
	request.SetLabels(map[string]string{"app.kubernetes.io/managed-by": "causeway-controller"})
	created, err := c.requests.Create(ctx, request, metav1.CreateOptions{})
	if apierrors.IsNotFound(err) {
		err = fmt.Errorf("%w; check that cert-manager is installed", err)
	}
	return created, err
}

type certificateRequestSpec struct {
	Request   []byte            `json:"request"`
	Duration  string            `json:"duration"`
	IsCA      bool              `json:"isCA"`
	Usages    []string          `json:"usages"`
	IssuerRef map[string]string `json:"issuerRef"`
}

type certificateRequestStatus struct {
	Conditions  []metav1.Condition `json:"conditions"`
	Certificate []byte             `json:"certificate"`
	CA          []byte             `json:"ca"`
}

func (s certificateRequestStatus) condition(kind string) metav1.Condition {
	for _, c := range s.Conditions {
		if c.Type == kind {
			return c
		}
	}
	return metav1.Condition{}
}

// progress returns what a request waits for, or why it has failed, or neither if
// it is signed.
func (s certificateRequestStatus) progress() (pending string, err error) {
	denied := s.condition("Denied")
	invalid := s.condition("InvalidRequest")
	ready := s.condition("Ready")
	switch {
	case denied.Status == metav1.ConditionTrue:
		return "", fmt.Errorf("denied by %s: %s", denied.Reason, denied.Message)
	case invalid.Status == metav1.ConditionTrue:
		return "", fmt.Errorf("invalid: %s", invalid.Message)
	case ready.Status == metav1.ConditionFalse && (ready.Reason == "Failed" || ready.Reason == "Denied"):
		return "", fmt.Errorf("failed: %s", ready.Message)
	case ready.Status == metav1.ConditionTrue && len(s.Certificate) > 0:
		return "", nil
	case s.condition("Approved").Status != metav1.ConditionTrue:
		return "waiting for approval", nil
	case ready.Message != "":
		return "waiting for the issuer: " + ready.Message, nil
	}
	return "waiting for the issuer", nil
}
