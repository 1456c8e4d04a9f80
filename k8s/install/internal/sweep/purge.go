package sweep

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/internal/kinds"
	"causeway/k8s/etcdkeeper/plan"
	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/progress"
	"causeway/policy/inspection"
)

const (
	namePrefix = "causeway-"
	ownLabels  = naming.LabelName + "=causeway," + naming.LabelPartOf + "=causeway"
)

// PurgeStrays deletes the objects that the options do not list, such as those of
// a failed Helm hook or of "connectivity test --keep".
func (s Sweeper) PurgeStrays(ctx context.Context, namespace string) (err error) {
	const rbac = ".rbac.authorization.k8s.io"
	all := []Query{
		{v1Kind("clusterrolebindings" + rbac), "", ownLabels}, {v1Kind("clusterroles" + rbac), "", ownLabels},
		{v1Kind("certificaterequests.cert-manager.io"), namespace, naming.LabelManagedBy + "=" + naming.Controller},
	}
	for _, name := range []string{
		"jobs.batch", "rolebindings" + rbac, "roles" + rbac, "serviceaccounts", "configmaps", "secrets",
	} {
		all = append(all, Query{v1Kind(name), namespace, ownLabels})
	}
	for _, q := range all {
		err = errors.Join(err, s.DeleteAll(ctx, q, "remaining "+q.Kind.Resource, func(o *unstructured.Unstructured) bool {
			return strings.HasPrefix(o.GetName(), namePrefix) && o.GetName() != naming.Options
		}))
	}
	const labelRun = "causeway.io/connectivity-test"
	return errors.Join(err, s.purgeBundles(ctx),
		s.DeleteAll(ctx, Query{Kind: kinds.Named("Namespace"), Labels: labelRun}, "namespaces of connectivity tests",
			func(o *unstructured.Unstructured) bool { return o.GetLabels()[labelRun] == o.GetName() }))
}

// purgeBundles deletes the CA bundles of TLS inspection, except where a workload
// refers to one: its pods could not start again.
func (s Sweeper) purgeBundles(ctx context.Context) (failed error) {
	refers := func(o *unstructured.Unstructured) bool {
		return strings.Contains(jsontree.Text(o.Object["spec"]), `"`+inspection.BundleName+`"`)
	}
	bundles := Query{Kind: kinds.Named("ConfigMap"), Labels: "causeway.io/bundle=tls-inspection"}
	err := s.DeleteAll(ctx, bundles, "CA bundles of TLS inspection", func(o *unstructured.Unstructured) bool {
		for _, name := range []string{"deployments.apps", "statefulsets.apps", "daemonsets.apps", "cronjobs.batch", "pods"} {
			user, err := s.find(ctx, Query{Kind: v1Kind(name), namespace: o.GetNamespace()}, refers)
			if user != "" {
				s.report(progress.Step{Object: kube.Entry{Unstructured: o}.String(), Did: progress.Left, Text: user + " uses it"})
			}
			failed = errors.Join(failed, err)
			if user != "" || err != nil {
				return false
			}
		}
		return o.GetName() == inspection.BundleName
	})
	return errors.Join(err, failed)
}

// PurgeEvents deletes the Events from Causeway, and those about its objects. The
// warnings about nodes stay until all are clean.
func (s Sweeper) PurgeEvents(ctx context.Context, namespace string, nodesClean bool) error {
	derived := regexp.MustCompile(`^derived-[0-9a-f]{16}$`)
	return s.DeleteAll(ctx, Query{Kind: v1Kind("events")}, "Events", func(o *unstructured.Unstructured) bool {
		e, err := kube.FromEntry[corev1.Event](o)
		if err != nil || (e.Reason == naming.ReasonNotRemoved && !nodesClean) {
			return false
		}
		switch of := e.InvolvedObject; {
		case e.Source.Component == "causeway" || slices.Contains(writers, e.Source.Component):
			return true
		case of.Kind == "PersistentVolume" || (namespace != "" && of.Namespace == namespace):
			return strings.HasPrefix(strings.TrimPrefix(of.Name, "data-"), namePrefix)
		default:
			return of.Kind == "Service" && derived.MatchString(of.Name)
		}
	})
}

// MCSUser names what still needs the CRDs of MCS-API, or returns "". Causeway's own
// ServiceImports must have been deleted.
func (s Sweeper) MCSUser(ctx context.Context) (string, error) {
	user, err := s.find(ctx, Query{Kind: kinds.Named(v1beta1.ServiceImportKindName)},
		func(*unstructured.Unstructured) bool { return true })
	if user == "" && err == nil {
		user, err = s.find(ctx, Query{Kind: kinds.Named(v1beta1.ServiceExportKindName)},
			func(o *unstructured.Unstructured) bool { _, others := statusManagers(o); return others })
	}
	if user != "" || err != nil {
		return user, err
	}
	// With this option, a new CoreDNS pod does not become ready without them.
	option := regexp.MustCompile(`(?m)^\s*multicluster\s`)
	return s.find(ctx, Query{Kind: kinds.Named("ConfigMap"), namespace: "kube-system"},
		func(o *unstructured.Unstructured) bool {
			corefile, _, _ := unstructured.NestedString(o.Object, "data", "Corefile")
			return option.MatchString(corefile)
		})
}

// WhyShared says why a purge must keep the installation's namespace, or returns "".
func (s Sweeper) WhyShared(ctx context.Context, namespace *corev1.Namespace) (string, error) {
	// The API server adds this label in the name of whoever creates a namespace.
	for _, creator := range managersOf(namespace, "f:metadata", "f:labels", "f:"+corev1.LabelMetadataName) {
		if creator != kube.FieldManager && creator != "helm" {
			return "it was created by " + creator, nil
		}
	}
	for _, name := range []string{"deployments.apps", "statefulsets.apps", "cronjobs.batch", "pods", "persistentvolumeclaims"} {
		other, err := s.find(ctx, Query{v1Kind(name), namespace.Name, naming.LabelName + "!=causeway"},
			func(o *unstructured.Unstructured) bool { return !slices.Contains(claimNames(), o.GetName()) })
		if other != "" || err != nil {
			return "it contains " + other, err
		}
	}
	return "", nil
}

// ReleaseNamespace removes the labels and annotations that the CLI has applied.
func (s Sweeper) ReleaseNamespace(ctx context.Context, name string) error {
	has, err := kube.Find[corev1.Namespace](ctx, s.api, "", name)
	if has == nil || !slices.Contains(managersOf(has, "f:metadata"), kube.FieldManager) {
		return err
	}
	e := kube.OfKind("v1", "Namespace")
	e.SetName(name)
	if _, err := s.api.Resource(e).Apply(ctx, name, e.Unstructured, kube.ApplyOptions(false, false)); err != nil {
		return s.api.Explain(e, err)
	}
	return nil
}

func claimNames() (names []string) {
	for i := range plan.MaxSlots {
		names = append(names, plan.ClaimName(i))
	}
	return names
}
