package install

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

	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/sweep"
	"causeway/k8s/install/progress"
	"causeway/k8s/relay"
)

// crdManager decides which CRDs to apply or delete. Most are shared with other
// software, which may own them.
type crdManager struct {
	api      *apiClient
	detector detect.Detector
}

// definitions returns [CRDs] as separate entries.
func definitions() ([]kube.Entry, error) { return kube.ParseDocuments(CRDs()) }

// CRDs is like the function CRDs, but omits and reports those that other
// software has installed in this cluster, or that are newer there.
func (c *Cluster) CRDs(ctx context.Context, report func(progress.Step)) ([]byte, error) {
	apply, err := c.crds.definitionsToApply(ctx, report, func(has *unstructured.Unstructured) bool {
		if strings.HasSuffix(has.GetName(), ciliumSuffix) {
			return isCiliumSubstitute(has)
		}
		return kube.SpecManagedBy(has, kube.FieldManager, "kubectl")
	})
	if err != nil {
		return nil, err
	}
	return kube.Documents(apply)
}

// definitionsToApply returns the CRDs to create or update, and reports the rest.
// Those outside Causeway's own API group are shared with other software, so an
// existing one is only updated if ours accepts it.
func (m crdManager) definitionsToApply(
	ctx context.Context, report func(progress.Step), ours func(*unstructured.Unstructured) bool,
) ([]kube.Entry, error) {
	all, err := definitions()
	if err != nil {
		return nil, err
	}
	if all, err = m.withoutCiliumCRDs(ctx, all, report); err != nil {
		return nil, err
	}
	return m.applicable(ctx, all, report, ours)
}

func (m crdManager) applicable(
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

// removeDefinitions deletes or reports Causeway's CRDs on uninstall. Deleting a
// CRD deletes its objects, so that requires purge unless there are none. MCS-API's
// CRDs always require it, since CoreDNS may not become ready without them.
func (m crdManager) removeDefinitions(ctx context.Context, purge bool, report func(progress.Step)) error {
	all, err := definitions()
	if err != nil {
		return err
	}
	user, err := sweep.New(m.api.Client, report).MCSUser(ctx)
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
			case purge || installedByUs(has):
				report(progress.Step{Object: e.String(), Did: progress.Left, Text: user + " uses MCS-API"})
			}
		}
	}
	if err := m.removeEach(ctx, all, purge, report); err != nil {
		return err
	}
	return m.removeGatewayDefinitions(ctx, purge, report)
}

func (m crdManager) removeEach(ctx context.Context, all []kube.Entry, purge bool, report func(progress.Step)) error {
	for _, e := range all {
		has, err := m.api.Resource(e).Get(ctx, e.GetName(), metav1.GetOptions{})
		switch {
		case apierrors.IsNotFound(err):
			continue
		case err != nil:
			return m.api.Explain(e, err)
		case inOwnGroup(has), purge && installedByUs(has) && onlyManagedByUs(has):
			err = m.api.delete(ctx, e, report)
		case isCiliumSubstitute(has):
			err = m.removeIfUnused(ctx, e, report)
		case installedByUs(has) && onlyManagedByUs(has):
			report(progress.Step{Object: e.String(), Did: progress.Left, Text: "--purge deletes it"})
		case installedByUs(has):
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
func (m crdManager) removeIfUnused(ctx context.Context, e kube.Entry, report func(progress.Step)) error {
	resource := schema.ParseGroupResource(e.GetName()).WithVersion("v2")
	objects, err := m.api.Dynamic.Resource(resource).List(ctx, metav1.ListOptions{Limit: 1})
	if err == nil && len(objects.Items) == 0 {
		return m.api.delete(ctx, e, report)
	}
	reason := "it still has objects"
	if err != nil {
		reason = fmt.Sprintf("its objects cannot be listed (%v)", err)
	}
	report(progress.Step{Object: e.String(), Did: progress.Left, Text: fmt.Sprintf(
		"warning: %s; before installing Cilium 1.17 or older, save them and run kubectl delete crd %s",
		reason, e.GetName())})
	return nil
}

const ciliumSuffix = ".cilium.io"

func inOwnGroup(o *unstructured.Unstructured) bool {
	return strings.HasSuffix(o.GetName(), "."+relay.Group)
}

// isCiliumSubstitute reports whether a CRD is Causeway's version of a Cilium CRD,
// whichever tool applied it. Their schemas all mention Causeway.
func isCiliumSubstitute(o *unstructured.Unstructured) bool {
	spec, err := json.Marshal(o.Object["spec"])
	return err == nil && strings.HasSuffix(o.GetName(), ciliumSuffix) && bytes.Contains(spec, []byte("Causeway"))
}

func installedByUs(o *unstructured.Unstructured) bool {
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
			o.GetAnnotations()[bundleVersionAnnotation]))
		if err != nil {
			return version.MustParseGeneric("0.0")
		}
		return v
	}
	return release(b).LessThan(release(a))
}

// CRDs returns the CRDs as YAML documents: the upstream MCS-API ServiceExport
// and ServiceImport, Cilium's policy and Envoy kinds, and the resources that relay
// agent connections through the API server.
func CRDs() []byte { return crds.All() }

// withoutCiliumCRDs removes the cilium.io CRDs if the cluster runs Cilium. Its
// operator owns them, even those that it has not created.
func (m crdManager) withoutCiliumCRDs(ctx context.Context, all []kube.Entry, report func(progress.Step)) ([]kube.Entry, error) {
	found, err := m.detector.FindCilium(ctx)
	if found == nil {
		return all, err
	}
	return slices.DeleteFunc(all, func(e kube.Entry) bool {
		theirs := strings.HasSuffix(e.GetName(), ciliumSuffix)
		if theirs {
			report(progress.Step{Object: e.String(), Did: progress.Left, Text: "managed by Cilium"})
		}
		return theirs
	}), nil
}
