package gateway

import (
	"errors"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	mcsv1beta1 "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/lb/gateway/envoyconfig"
	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

// resolver follows references to Secrets, ConfigMaps, Services and namespaces,
// and checks that they are permitted. The task that it reads for runs again when
// one of them changes.
type resolver struct{ run *run }

func (r *run) refs() resolver { return resolver{r} }

// reference is an object's group and ID, with defaults applied.
type reference struct {
	group string
	routing.ID
}

// refer applies the defaults of a reference from an object in a namespace.
func refer(group *gatewayv1.Group, kind *gatewayv1.Kind, namespace *gatewayv1.Namespace, name gatewayv1.ObjectName, defaults reference) reference {
	return reference{string(valueOr(group, gatewayv1.Group(defaults.group))), routing.ID{
		Kind:      string(valueOr(kind, gatewayv1.Kind(defaults.Kind))),
		Namespace: string(valueOr(namespace, gatewayv1.Namespace(defaults.Namespace))), Name: string(name),
	}}
}

func coreKind(kind, namespace string) reference {
	return reference{Kind: kind, Namespace: namespace}
}

func gatewayIn(namespace string) reference {
	return reference{gatewayv1.GroupName, routing.ID{Kind: routing.KindGateway, Namespace: namespace}}
}

func (ref reference) is(group, kind string) bool { return ref.group == group && ref.Kind == kind }

func (ref reference) isService() bool {
	return ref.is("", routing.KindService) || ref.is(mcsv1beta1.GroupName, kindServiceImport)
}

func (ref reference) groupKind() string {
	if ref.group == "" {
		return ref.Kind
	}
	return ref.Kind + "." + ref.group
}

// grants has what a namespace, the ID's, grants to a kind in another, the part.
var grants = newTopic[[]grantTarget]("grants")

// grantTarget is one target of a ReferenceGrant.
type grantTarget struct {
	gatewayv1.ReferenceGrantTo
	source routing.ID
	// void is set if an unknown field may narrow it.
	void *problem
}

func publishGrant(r *run, id routing.ID) {
	o := get[*gatewayv1.ReferenceGrant](r, id.Namespace, id.Name)
	unknown := unknownIn(o)
	byPart := map[string][]grantTarget{}
	for i, from := range o.Spec.From {
		isIngress := from.Group == networkingv1.GroupName && from.Kind == routing.KindIngress
		isEnvoy := from.Group == envoyconfig.Group && from.Kind == routing.KindEnvoyConfig
		isPolicy := from.Group == routepolicy.Group && from.Kind == routepolicy.Kind
		if from.Group != gatewayv1.GroupName && !isIngress && !isEnvoy && !isPolicy {
			continue
		}

		part := string(from.Kind) + "/" + string(from.Namespace)
		for j, to := range o.Spec.To {
			own := slices.Concat(unknown.Outside("spec.from", "spec.to"), unknown.In("spec.from[%d]", i), unknown.In("spec.to[%d]", j))
			byPart[part] = append(byPart[part], grantTarget{to, id, unknownProblem(gatewayv1.RouteReasonRefNotPermitted, own)})
		}
	}

	for part, granted := range byPart {
		grants.publish(r, routing.ID{Namespace: id.Namespace}, part, granted)
	}
}

// permit must be called before a lookup, so that a status does not reveal what
// exists in another namespace.
func (r resolver) permit(from routing.ID, to reference) *problem {
	if from.Namespace == to.Namespace {
		return nil
	}
	var void *grantTarget
	for _, g := range slices.Concat(grants.all(r.run, routing.ID{Namespace: to.Namespace}, from.Kind+"/"+from.Namespace)...) {
		switch {
		case !to.is(string(g.Group), string(g.Kind)) || (g.Name != nil && string(*g.Name) != to.Name):
		case g.void == nil:
			return nil
		default:
			void = &g
		}
	}
	if void != nil {
		r.run.reportUnknown(r.run.object(void.source))
		return problemf(void.void.reason, "%s does not apply, because %s", void.source, void.void.message)
	}

	ungranted.publish(r.run, to.ID, from.String(), Reference{From: from, To: to.ID, ToGroup: to.group})
	return problemf(gatewayv1.RouteReasonRefNotPermitted, "no ReferenceGrant in namespace %s lets a %s in %s refer to %s", to.Namespace, from.Kind, from.Namespace, to.ID)
}

// certificate resolves a reference to a key pair. invalid is the reason for any
// problem other than a missing ReferenceGrant.
func (r resolver) certificate(
	from routing.ID, to gatewayv1.SecretObjectReference, invalid string,
) (routing.ID, []string, *problem) {
	ref := refer(to.Group, to.Kind, to.Namespace, to.Name, coreKind(routing.KindSecret, from.Namespace))
	if p := r.permit(from, ref); p != nil {
		return routing.ID{}, nil, p
	}
	if !ref.is("", routing.KindSecret) {
		return routing.ID{}, nil, problemf(invalid, "certificate %s is a %s, and must be a Secret", ref.Name, ref.groupKind())
	}
	id, names, err := r.keyPair(ref.Namespace, ref.Name)
	if err != nil {
		return routing.ID{}, nil, problemf(invalid, "%v", err)
	}
	return id, names, nil
}

// trust returns the PEM of the valid references, and the first problem.
// invalidKind is the reason for a reference to an unsupported kind.
func (r resolver) trust(from routing.ID, refs []reference, invalidKind string) (pem string, first *problem) {
	for _, ref := range refs {
		p := r.permit(from, ref)
		if p == nil {
			bundle := ""
			err := errCAKind
			if ref.group == "" {
				bundle, err = r.caCertificates(ref.ID)
			}
			pem += bundle
			if errors.Is(err, errCAKind) {
				p = problemf(invalidKind, "%s is a %s: %v", ref.Name, ref.groupKind(), err)
			} else if err != nil {
				p = problemf(gatewayv1.ListenerReasonInvalidCACertificateRef, "%v", err)
			}
		}
		if first == nil {
			first = p
		}
	}
	return pem, first
}

// namespaces selects those whose routes or ListenerSets may attach.
type namespaces struct {
	from     gatewayv1.FromNamespaces
	selector labels.Selector
}

// parseNamespaces returns a selection of none if it fails.
func parseNamespaces(from gatewayv1.FromNamespaces, selector *metav1.LabelSelector) (namespaces, error) {
	switch from {
	case gatewayv1.NamespacesFromAll, gatewayv1.NamespacesFromSame, gatewayv1.NamespacesFromNone:
		return namespaces{from: from}, nil
	case gatewayv1.NamespacesFromSelector:
		// The library's error depends on the order of a map.
		if parsed, err := metav1.LabelSelectorAsSelector(selector); err == nil && selector != nil {
			return namespaces{from, parsed}, nil
		}
		return namespaces{}, errors.New("namespaces.selector is missing or is not a valid label selector")
	}
	return namespaces{}, errors.New("namespaces.from must be All, Same, Selector or None")
}

var namespaceLabels = newView(func(n *corev1.Namespace) map[string]string { return n.Labels })

// selects reports whether an object in namespace own admits one in other.
func (r resolver) selects(n namespaces, own, other string) bool {
	if n.from != gatewayv1.NamespacesFromSelector {
		return n.from == gatewayv1.NamespacesFromAll || (n.from == gatewayv1.NamespacesFromSame && own == other)
	}
	// Outside Kubernetes, a namespace need not have an object.
	has, _ := namespaceLabels.get(r.run, "", other)
	set := labels.Set{}
	maps.Copy(set, has)
	set[corev1.LabelMetadataName] = other
	return n.selector.Matches(set)
}
