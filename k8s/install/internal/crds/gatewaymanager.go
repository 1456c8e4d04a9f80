package crds

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/progress"
	"causeway/lb/gateway"
)

// BundleVersionAnnotation has the release of Gateway API that a CRD belongs to.
const BundleVersionAnnotation = naming.GatewayGroup + "/bundle-version"

// TLSRoute's validation rules call isIP, which older API servers lack.
const (
	tlsRouteCRD   = "tlsroutes." + naming.GatewayGroup
	tlsRouteSince = "1.31.0"
)

// GatewayDefinitionsToApply is definitionsToApply for Gateway API's CRDs.
func (m Manager) GatewayDefinitionsToApply(ctx context.Context, report func(progress.Step)) ([]kube.Entry, error) {
	all, err := kube.ParseDocuments(Gateway())
	if err != nil {
		return nil, err
	}
	if m.api.OlderThan(ctx, tlsRouteSince) {
		report(progress.LeftWithWarning("CustomResourceDefinition "+tlsRouteCRD,
			"not installed, as it requires Kubernetes "+tlsRouteSince))
		all = slices.DeleteFunc(all, func(e kube.Entry) bool { return e.GetName() == tlsRouteCRD })
	}
	return m.applicable(ctx, all, report, InstalledByUs)
}

// WaitForGatewayClassCRD returns when GatewayClasses can be created.
func (m Manager) WaitForGatewayClassCRD(ctx context.Context) error {
	crd := kube.OfKind("apiextensions.k8s.io/v1", "CustomResourceDefinition")
	crd.SetName("gatewayclasses." + naming.GatewayGroup)
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	err := m.api.Watch(ctx, crd, func(has *unstructured.Unstructured) (bool, error) {
		if has == nil {
			return false, errors.New("it was deleted")
		}
		versions, _, _ := unstructured.NestedSlice(has.Object, "spec", "versions")
		if !slices.ContainsFunc(versions, func(v any) bool {
			fields, _ := v.(map[string]any)
			return fields["name"] == "v1" && fields["served"] == true
		}) {
			return false, errors.New("it does not serve v1: upgrade Gateway API to v1.0 or later")
		}
		_, established := kube.Condition(has, "Established")
		return established, nil
	})
	if err != nil {
		return fmt.Errorf("waiting for %s: %w", crd, err)
	}
	return nil
}

// otherGatewayClass returns the name of a GatewayClass of another controller, or
// "". That controller depends on the CRDs, whoever installed them.
func (m Manager) otherGatewayClass(ctx context.Context) (string, error) {
	classes, err := m.api.Resource(chart.GatewayClass()).List(ctx, metav1.ListOptions{})
	if apierrors.IsNotFound(err) {
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("listing GatewayClasses at %s: %w", m.api.Host, err)
	}
	for _, class := range classes.Items {
		if name, _, _ := unstructured.NestedString(class.Object, "spec",
			"controllerName"); name != gateway.ControllerName {
			return class.GetName(), nil
		}
	}
	return "", nil
}

// removeGatewayDefinitions deletes, with purge, the CRDs that only Causeway uses.
func (m Manager) removeGatewayDefinitions(ctx context.Context, purge bool, report func(progress.Step)) error {
	all, err := kube.ParseDocuments(Gateway())
	if err != nil {
		return err
	}
	other, err := m.otherGatewayClass(ctx)
	if err != nil {
		return err
	}
	if other == "" {
		return m.removeEach(ctx, all, purge, report)
	}
	return m.removeEach(ctx, all, false, func(s progress.Step) {
		s.Text = "GatewayClass " + other + " of another controller uses it"
		report(s)
	})
}
