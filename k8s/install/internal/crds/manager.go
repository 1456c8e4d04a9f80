package crds

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/version"
	"sigs.k8s.io/mcs-api/config/crd"

	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/sweep"
	"causeway/k8s/install/progress"
	"causeway/k8s/relay"
)

// Manager decides which CRDs to apply or delete. Most are shared with other
// software, which may own them.
type Manager struct {
	api      *kube.Client
	detector detect.Detector
}

// NewManager returns a manager for a cluster.
func NewManager(api *kube.Client) Manager { return Manager{api, detect.New(api)} }

func (m Manager) delete(ctx context.Context, crd kube.Entry, report func(progress.Step)) error {
	if existed, err := m.api.Remove(ctx, crd); err != nil || !existed {
		return err
	}
	report(progress.Step{Object: crd.String(), Did: progress.Deleted})
	return nil
}

// Shared returns [All] as separate entries.
func Shared() ([]kube.Entry, error) { return kube.ParseDocuments(All()) }

// DefinitionsToApply returns the CRDs to create or update, and reports the rest.
// Those outside Causeway's own API group are shared with other software, so an
// existing one is only updated if ours accepts it.
func (m Manager) DefinitionsToApply(
	ctx context.Context, report func(progress.Step), ours func(*unstructured.Unstructured) bool,
) ([]kube.Entry, error) {
	all, err := Shared()
	if err != nil {
		return nil, err
	}
	if all, err = m.withoutCiliumCRDs(ctx, all, report); err != nil {
		return nil, err
	}
	return m.applicable(ctx, all, report, ours)
}

func (m Manager) applicable(
	ctx context.Context, all []kube.Entry, report func(progress.Step), ours func(*unstructured.Unstructured) bool,
) (apply []kube.Entry, err error) {
	for _, e := range all {
		has, err := m.api.Resource(e).Get(ctx, e.GetName(), metav1.GetOptions{})
		switch {
		case apierrors.IsNotFound(err):
			apply = append(apply, e)
		case err != nil:
			return nil, m.api.Explain(e, err)
		case !inOwnGroup(has) && !ours(has):
			report(progress.Step{Object: e.String(), Did: progress.Left, Text: "managed by other software"})
		case newer(has, e.Unstructured):
			report(progress.Step{Object: e.String(), Did: progress.Left, Text: "it is newer"})
		default:
			apply = append(apply, e)
		}
	}
	return apply, nil
}

// RemoveDefinitions deletes or reports Causeway's CRDs on uninstall. Deleting a
// CRD deletes its objects, so that requires purge unless there are none. MCS-API's
// CRDs always require it, since CoreDNS may not become ready without them.
func (m Manager) RemoveDefinitions(ctx context.Context, purge bool, report func(progress.Step)) error {
	all, err := Shared()
	if err != nil {
		return err
	}
	user, err := sweep.New(m.api, report).MCSUser(ctx)
	if err != nil {
		return err
	}
	if user != "" {
		isMCS := func(e kube.Entry) bool { return strings.HasSuffix(e.GetName(), ".multicluster.x-k8s.io") }
		used := slices.DeleteFunc(slices.Clone(all), func(e kube.Entry) bool { return !isMCS(e) })
		all = slices.DeleteFunc(all, isMCS)
		for _, e := range used {
			switch has, err := m.api.Resource(e).Get(ctx, e.GetName(), metav1.GetOptions{}); {
			case apierrors.IsNotFound(err):
			case err != nil:
				return m.api.Explain(e, err)
			case purge || InstalledByUs(has):
				report(progress.Step{Object: e.String(), Did: progress.Left, Text: user + " uses MCS-API"})
			}
		}
	}
	if err := m.removeEach(ctx, all, purge, report); err != nil {
		return err
	}
	return m.removeGatewayDefinitions(ctx, purge, report)
}

func (m Manager) removeEach(ctx context.Context, all []kube.Entry, purge bool, report func(progress.Step)) error {
	for _, e := range all {
		has, err := m.api.Resource(e).Get(ctx, e.GetName(), metav1.GetOptions{})
		switch {
		case apierrors.IsNotFound(err):
			continue
		case err != nil:
			return m.api.Explain(e, err)
		case inOwnGroup(has), purge && InstalledByUs(has) && onlyManagedByUs(has):
			err = m.delete(ctx, e, report)
		case IsCiliumSubstitute(has):
			err = m.removeIfUnused(ctx, e, report)
		case InstalledByUs(has) && onlyManagedByUs(has):
			report(progress.Step{Object: e.String(), Did: progress.Left, Text: "--purge deletes it"})
		case InstalledByUs(has):
			report(progress.Step{Object: e.String(), Did: progress.Left, Text: "other software has labeled or annotated it"})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// removeIfUnused deletes a cilium.io CRD that has no objects, or else warns.
// Before 1.18, Cilium's operator fails on a CiliumCIDRGroup stored as v2.
func (m Manager) removeIfUnused(ctx context.Context, e kube.Entry, report func(progress.Step)) error {
	resource := schema.ParseGroupResource(e.GetName()).WithVersion("v2")
	objects, err := m.api.Dynamic.Resource(resource).List(ctx, metav1.ListOptions{Limit: 1})
	if err == nil && len(objects.Items) == 0 {
		return m.delete(ctx, e, report)
	}
	reason := "it still has objects"
	if err != nil {
		reason = fmt.Sprintf("its objects cannot be listed (%v)", err)
	}
	report(progress.LeftWithWarning(e.String(), fmt.Sprintf(
		"%s; before installing Cilium 1.17 or older, save them and run kubectl delete crd %s",
		reason, e.GetName())))
	return nil
}

// CiliumSuffix ends the names of the CRDs in the API group of Cilium.
const CiliumSuffix = ".cilium.io"

func inOwnGroup(o *unstructured.Unstructured) bool {
	return strings.HasSuffix(o.GetName(), "."+relay.Group)
}

// IsCiliumSubstitute reports whether a CRD is Causeway's version of a Cilium CRD,
// whichever tool applied it. Their schemas all mention Causeway.
func IsCiliumSubstitute(o *unstructured.Unstructured) bool {
	spec, err := json.Marshal(o.Object["spec"])
	return err == nil && strings.HasSuffix(o.GetName(), CiliumSuffix) && bytes.Contains(spec, []byte("Causeway"))
}

// InstalledByUs reports whether the installer has applied an object.
func InstalledByUs(o *unstructured.Unstructured) bool {
	return kube.SpecManagedBy(o, kube.FieldManager)
}

// onlyManagedByUs reports whether nobody else has set any field outside the status.
func onlyManagedByUs(o *unstructured.Unstructured) bool {
	return !slices.ContainsFunc(o.GetManagedFields(), func(f metav1.ManagedFieldsEntry) bool {
		return f.Manager != kube.FieldManager && f.Subresource == ""
	})
}

// newer reports whether CRD a is from a later release of MCS-API or Gateway API
// than b.
func newer(a, b *unstructured.Unstructured) bool {
	release := func(o *unstructured.Unstructured) *version.Version {
		v, err := version.ParseGeneric(cmp.Or(o.GetLabels()[crd.ReleaseVersionLabel],
			o.GetAnnotations()[BundleVersionAnnotation]))
		if err != nil {
			return version.MustParseGeneric("0.0")
		}
		return v
	}
	return release(b).LessThan(release(a))
}

// withoutCiliumCRDs removes the cilium.io CRDs if the cluster runs Cilium. Its
// operator owns them, even those that it has not created.
func (m Manager) withoutCiliumCRDs(ctx context.Context, all []kube.Entry, report func(progress.Step)) ([]kube.Entry, error) {
	found, err := m.detector.FindCilium(ctx)
	if found == nil {
		return all, err
	}
	return slices.DeleteFunc(all, func(e kube.Entry) bool {
		theirs := strings.HasSuffix(e.GetName(), CiliumSuffix)
		if theirs {
			report(progress.Step{Object: e.String(), Did: progress.Left, Text: "managed by Cilium"})
		}
		return theirs
	}), nil
}
