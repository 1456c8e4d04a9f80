package gatewaycheck

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/internal/spelling"
	"causeway/internal/upgrade"
	"causeway/internal/yamlfile"
	"causeway/k8s/manifestfile"
	"causeway/k8s/objects"
	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

// Files checks the manifests in files, in directories and below, and in stdin for
// the path "-". Objects without a namespace are in the given one, or in "default".
// It fails only if a path cannot be read. Malformed manifests are in the report.
func Files(ctx context.Context, paths []string, o manifestfile.Options, namespace string) (*Report, error) {
	o.Relevant = relevantKind
	in, err := manifestfile.Read(ctx, paths, o)
	if err != nil {
		return nil, err
	}

	if o.Progress != nil {
		o.Progress(fmt.Sprintf("checking %d objects", len(in.Items)))
	}
	return Input(in, namespace), nil
}

// Input is [Files] for manifests that have been read.
func Input(in manifestfile.Input, namespace string) *Report {
	l := loader{check: newCheck(), defaultNamespace: cmp.Or(namespace, metav1.NamespaceDefault)}
	l.fetch = func(ids []routing.ID) ([]routing.ID, error) {
		for _, id := range ids {
			l.note("%s that are not in the files are assumed to exist and to be valid", plural(id.Kind))
		}
		return ids, nil
	}

	l.report.Errors = in.Errors
	l.report.Notes = in.Notes
	for _, it := range in.Items {
		l.loadObject(it)
		l.network.add(it, l.defaultNamespace)
		l.addAttachment(it, l.defaultNamespace)
	}

	report, _ := l.run() // Only a cluster's reader can fail.
	return report
}

// relevantKind also matches the other controllers' policies.
var relevantKind = regexp.MustCompile(`kind["']?\s*:[\s\x{a0}"'“]*` +
	`(Ingress|Cilium(Clusterwide)?EnvoyConfig|Gateway|ListenerSet|(HTTP|GRPC|TLS|TCP|UDP)Route|BackendTLSPolicy)\b`)

type loader struct {
	*check
	defaultNamespace string
}

func (l *loader) fail(source string, err error) {
	l.report.Errors = append(l.report.Errors, source+": "+err.Error())
}

func (l *loader) loadObject(it manifestfile.Item) {
	group, _, _ := strings.Cut(it.APIVersion, "/")
	isChecked := isCheckedKind(it, group)
	if !isChecked && (it.Encrypted || (!slices.Contains(contextKinds, it.Kind) && !slices.Contains(referredKinds, it.Kind))) {
		return
	}

	o := objects.NewObject(it.APIVersion, it.Kind)
	var err error
	switch {
	case o != nil:
		err = decode(it, o)
	case isChecked && (!strings.Contains(group, ".") || spelling.Nearest(group, checkedGroups) != ""):
		err = fmt.Errorf("the kind %.40q of %.40q is not supported: use Ingress of networking.k8s.io/v1, or the "+
			"kinds of gateway.networking.k8s.io/v1 or cilium.io/v2", it.Kind, it.APIVersion)
	default:
		return // Another API has a kind of that name.
	}

	switch {
	case err == nil:
		l.add(it.Source, o)
	case isChecked || it.Kind == routepolicy.Kind:
		l.report.Errors = append(l.report.Errors, it.Explain(it.Kind, err))
	default:
		l.note("An object was skipped: %s", it.Explain(it.Kind, err))
	}
}

var checkedGroups = []string{networkingv1.GroupName, gatewayv1.GroupName, "cilium.io"}

// isCheckedKind also finds the objects whose kind is missing or misspelled.
func isCheckedKind(it manifestfile.Item, group string) bool {
	has := func(key string) bool { return bytes.Contains(it.JSON, []byte(`"`+key+`":`)) }
	isRoute := group == gatewayv1.GroupName && (has("parentRefs") || has("listeners"))

	return isRoute || (group == networkingv1.GroupName && has("backend")) ||
		slices.ContainsFunc(checkedKinds, func(kind string) bool { return strings.EqualFold(kind, it.Kind) })
}

// decode is strict where a misplaced field changes the verdict.
func decode(it manifestfile.Item, o objects.Object) error {
	var err error
	switch {
	case slices.Contains(gatewayKinds, it.Kind):
		err = cmp.Or(it.Doubt(), yamlfile.Decode(upgrade.RouteSessions(it.JSON), o))
	case it.Kind == routing.KindIngress:
		err = yamlfile.Decode(it.JSON, o)
	default:
		err = yamlfile.DecodeKnown(it.JSON, o)
	}

	if err == nil && o.GetName() == "" {
		return errors.New("it has no name: set metadata.name")
	}
	return err
}

func (l *loader) add(source string, o objects.Object) {
	if isClusterScoped(objects.IDOf(o).Kind) {
		o.SetNamespace("")
	} else {
		o.SetNamespace(cmp.Or(o.GetNamespace(), l.defaultNamespace))
	}
	if namespace, ok := o.(*corev1.Namespace); ok { // An API server would add it.
		metav1.SetMetaDataLabel(&namespace.ObjectMeta, corev1.LabelMetadataName, namespace.Name)
	}

	id := objects.IDOf(o)
	earlier, repeated := l.objects[id]
	if repeated && slices.Contains(checkedKinds, id.Kind) && !reflect.DeepEqual(earlier, o) {
		l.fail(l.sources[id], fmt.Errorf("%s is also in %s, and only that one was checked. Check each environment "+
			"by itself, and patches after applying them", id, source))
	}
	l.objects[id] = o
	l.sources[id] = source
}
