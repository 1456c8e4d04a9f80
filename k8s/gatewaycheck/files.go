package gatewaycheck

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"regexp"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	strictjson "sigs.k8s.io/json"

	"causeway/k8s/objects"
	"causeway/k8s/precheck"
	"causeway/lb/routing"
)

// Files checks the manifests in files, in directories and below, and in stdin for
// the path "-". Objects without a namespace are in the given one, or in "default".
// It fails only if a path cannot be read. Malformed manifests are in the report.
func Files(paths []string, stdin io.Reader, namespace string) (*Report, error) {
	l := loader{check: newCheck(), defaultNamespace: cmp.Or(namespace, metav1.NamespaceDefault)}
	l.fetch = func(ids []routing.ID) ([]routing.ID, error) {
		for _, id := range ids {
			l.note("%s that are not in the files are assumed to exist and to be valid", plural(id.Kind))
		}
		return ids, nil
	}
	in, err := precheck.Read(paths, stdin, precheck.Options{Relevant: relevantKind})
	if err != nil {
		return nil, err
	}
	l.report.Errors = in.Errors
	l.report.Notes = in.Notes
	for _, it := range in.Items {
		l.loadObject(it)
		l.network.add(it, l.defaultNamespace)
	}
	return l.run()
}

var relevantKind = regexp.MustCompile(`kind["']?\s*:[\s\x{a0}"']*(Ingress|Cilium(Clusterwide)?EnvoyConfig)\b`)

type loader struct {
	*check
	defaultNamespace string
}

func (l *loader) fail(source string, err error) {
	l.report.Errors = append(l.report.Errors, source+": "+err.Error())
}

func (l *loader) loadObject(t precheck.Item) {
	source := t.Source
	value := t.JSON
	isChecked := slices.ContainsFunc(checkedKinds, func(kind string) bool { return strings.EqualFold(kind, t.Kind) })
	// No other kind of that group has backends, so the kind is missing or misspelled.
	isChecked = isChecked || (t.APIVersion == "networking.k8s.io/v1" && bytes.Contains(value, []byte(`"backend":`)))
	if !isChecked && (t.Encrypted || (!slices.Contains(contextKinds, t.Kind) && !slices.Contains(referredKinds, t.Kind))) {
		return
	}
	o := objects.NewObject(t.APIVersion, t.Kind)
	var err error
	switch group, _, _ := strings.Cut(t.APIVersion, "/"); {
	case o != nil:
		err = decode(value, o)
	case isChecked && (!strings.Contains(group, ".") || group == "networking.k8s.io" || group == "cilium.io"):
		err = fmt.Errorf("the kind %.40q of %.40q is not supported: use Ingress of networking.k8s.io/v1, or the "+
			"kinds of cilium.io/v2", t.Kind, t.APIVersion)
	default:
		return // Another API has a kind of that name.
	}
	if err != nil && isChecked {
		l.fail(source, err)
	} else if err != nil {
		l.note("%s was skipped: %v", source, err)
	} else {
		l.add(source, o)
	}
}

// decode is strict only for an Ingress, where a misplaced field changes the verdict.
func decode(value json.RawMessage, o objects.Object) error {
	unknown, err := strictjson.UnmarshalStrict(value, o, strictjson.DisallowUnknownFields)
	kind := objects.IDOf(o).Kind
	if kind == routing.KindIngress && err == nil && len(unknown) > 0 {
		err = unknown[0]
	}
	switch {
	case err != nil && kind == routing.KindSecret:
		return errors.New("the Secret is malformed") // The error could quote it.
	case err != nil && strings.Contains(err.Error(), "annotations"):
		return fmt.Errorf(`the %s is malformed: %w. Annotations belong in metadata, and values such as "true" or `+
			`"10" need quotes`, kind, err)
	case err != nil:
		return fmt.Errorf("the %s is malformed: %w", kind, err)
	case o.GetName() == "":
		return fmt.Errorf("the %s has no name", kind)
	}
	return nil
}

func (l *loader) add(source string, o objects.Object) {
	if isClusterScoped(objects.IDOf(o).Kind) {
		o.SetNamespace("")
	} else {
		o.SetNamespace(cmp.Or(o.GetNamespace(), l.defaultNamespace))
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
