package objects

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path"
	"reflect"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	strictjson "sigs.k8s.io/json"

	"causeway/internal/kinds"
	"causeway/internal/unknownfields"
	"causeway/internal/upgrade"
	"causeway/k8s/manifest"
	kubeobjects "causeway/k8s/objects"
	"causeway/lb/gateway"
	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

// supported has the kinds that can be applied, by name.
var supported = func() map[string]kinds.Kind {
	byName := map[string]kinds.Kind{}
	for _, k := range kinds.For(kinds.File) {
		byName[k.Name] = k
	}
	return byName
}()

func hasVersion(k kinds.Kind, apiVersion string) bool {
	return slices.ContainsFunc(slices.Concat(k.Versions, k.FileVersions), func(version string) bool {
		return path.Join(k.Group, version) == apiVersion
	})
}

func kindNames() string { return strings.Join(slices.Sorted(maps.Keys(supported)), ", ") }

func idOf(o gateway.Object) routing.ID {
	return routing.ID{Kind: o.GetObjectKind().GroupVersionKind().Kind, Namespace: o.GetNamespace(), Name: o.GetName()}
}

// parse returns a file's objects, or an error if any part of it is unsupported.
// namespace acts like kubectl's --namespace, and may be empty.
func parse(data []byte, namespace string) (objects []gateway.Object, err error) {
	texts, err := manifest.SplitManifest(data)
	if err != nil {
		return nil, err
	}
	seen := map[routing.ID]bool{}
	for i, text := range texts {
		o, err := parseObject(text, namespace)
		if err != nil {
			return nil, fmt.Errorf("object %d: %w", i+1, err)
		}
		if seen[idOf(o)] {
			return nil, fmt.Errorf("the file has %s twice", idOf(o))
		}
		objects, seen[idOf(o)] = append(objects, o), true
	}
	if len(objects) == 0 {
		return nil, errors.New("the file has no objects")
	}
	return objects, nil
}

func parseObject(text []byte, namespace string) (gateway.Object, error) {
	var head metav1.PartialObjectMetadata
	if err := strictjson.UnmarshalCaseSensitivePreserveInts(text, &head); err != nil {
		return nil, fmt.Errorf("it is not a Kubernetes object: %w", err)
	}
	k, known := supported[head.Kind]
	switch {
	case head.Kind == routing.KindService:
		return nil, errors.New(`it is a Service: put it in a file of its own, and use "clustermesh service apply"`)
	case !known:
		return nil, fmt.Errorf("kind %.80q is not supported; the supported kinds are %s", head.Kind, kindNames())
	case !hasVersion(k, head.APIVersion):
		return nil, fmt.Errorf("apiVersion %.80q is not supported for %s: use %s",
			head.APIVersion, head.Kind, k.APIVersion())
	}
	id, err := checkID(routing.ID{Kind: head.Kind, Namespace: head.Namespace, Name: head.Name}, namespace)
	if err != nil {
		return nil, err
	}
	if k.Group == gatewayv1.GroupName {
		text = upgrade.RouteSessions(text)
	}
	object := kubeobjects.NewObject(k.APIVersion(), k.Name)
	problems, err := strictjson.UnmarshalStrict(text, object)
	problems = append(problems, gateway.Unimplemented(object).Err())
	if policy, is := object.(*routepolicy.RoutePolicy); is && err == nil {
		_, ignored, fatal := routepolicy.Parse(policy.Spec)
		problems = slices.Concat(problems, ignored, []error{fatal})
	}
	if err := errors.Join(append(problems, err)...); err != nil {
		return nil, fmt.Errorf("%s: %w", id, err)
	}
	// A file from "kubectl get" has a status and metadata of another cluster.
	var fields map[string]any
	if err := strictjson.UnmarshalCaseSensitivePreserveInts(text, &fields); err != nil {
		return nil, err
	}
	delete(fields, "status")
	delete(head.Annotations, corev1.LastAppliedConfigAnnotation)
	fields["apiVersion"] = k.APIVersion()
	fields["metadata"] = metav1.ObjectMeta{
		Namespace: id.Namespace, Name: id.Name, Labels: head.Labels, Annotations: head.Annotations,
	}
	if text, err = json.Marshal(fields); err != nil {
		return nil, err
	}
	return decode(id, text)
}

// checkID validates an object's name, and gives it its namespace.
func checkID(id routing.ID, namespace string) (routing.ID, error) {
	if len(validation.IsDNS1123Subdomain(id.Name)) > 0 {
		return id, fmt.Errorf(`the name %.80q of a %s must consist of lower-case letters, digits, "-" and "."`,
			id.Name, id.Kind)
	}
	if supported[id.Kind].ClusterScoped {
		id.Namespace = ""
		return id, nil
	}
	id.Namespace = cmp.Or(id.Namespace, namespace, metav1.NamespaceDefault)
	if len(validation.IsDNS1123Label(id.Namespace)) > 0 {
		return id, fmt.Errorf(`the namespace %.80q must consist of lower-case letters, digits and "-"`, id.Namespace)
	}
	if namespace != "" && id.Namespace != namespace {
		return id, fmt.Errorf("%s is not in namespace %.80q: omit --namespace", id, namespace)
	}
	return id, nil
}

// parseName parses KIND/[NAMESPACE/]NAME, where the kind may be in any case.
func parseName(name, namespace string) (routing.ID, error) {
	parts := strings.Split(name, "/")
	if len(parts) == 2 {
		parts = slices.Insert(parts, 1, "")
	}
	for kind := range supported {
		if len(parts) == 3 && strings.EqualFold(kind, parts[0]) {
			return checkID(routing.ID{Kind: kind, Namespace: parts[1], Name: parts[2]}, namespace)
		}
	}
	return routing.ID{}, fmt.Errorf("%.200q is not of the form KIND/[NAMESPACE/]NAME; the kinds are %s",
		name, kindNames())
}

// decode parses a stored object. It is lenient, so that agents of consecutive
// releases can share them, and its error never quotes a Secret.
func decode(id routing.ID, value []byte) (gateway.Object, error) {
	k, known := supported[id.Kind]
	if !known {
		return nil, errors.New("this agent does not know its kind: upgrade the agents")
	}
	o := kubeobjects.NewObject(k.APIVersion(), k.Name)
	var err error
	if k.Group == gatewayv1.GroupName { // An older or a newer agent may have stored it.
		value, err = unknownfields.Mark(upgrade.RouteSessions(value), reflect.TypeOf(o).Elem())
	}
	if err != nil || json.Unmarshal(value, o) != nil || idOf(o) != id {
		return nil, errors.New("the stored object is damaged: apply it again")
	}
	return o, nil
}
