package watch

import (
	"context"
	"encoding/json"
	"errors"
	"regexp"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/k8s"
	"causeway/k8s/servicerow"
	"causeway/lb"
)

// MirrorGuard writes objects in the controller for the leader agent, which has the
// mesh's state but no permission. It applies the limits that RBAC cannot express,
// so that no node can redirect or delete a Service that is local to the cluster.
// It keeps no state, so any replica serves, also without etcd.
type MirrorGuard struct{ client rest.Interface }

// NewMirrorGuard does not connect.
func NewMirrorGuard(cfg *rest.Config) (*MirrorGuard, error) {
	rc := rest.CopyConfig(cfg)
	// A cluster's failure changes all of its slices, with two requests each.
	rc.QPS = 200
	rc.Burst = 1000
	rc.ContentType = runtime.ContentTypeJSON
	rc.AcceptContentTypes = runtime.ContentTypeJSON
	client, err := k8s.CoreClient(rc)
	return &MirrorGuard{client}, err
}

// Handle serves one request of [MirrorConfig.Controller].
func (g *MirrorGuard) Handle(ctx context.Context, request []byte) []byte {
	var response writeResponse
	var rejection apierrors.APIStatus
	switch written, err := g.write(ctx, request); {
	case errors.As(err, &rejection):
		response.Rejected = new(rejection.Status())
	case err != nil:
		response.Error = err.Error()
	default:
		response.Object = written
	}
	body, _ := json.Marshal(response) // The caller rejects an empty one.
	return body
}

func (g *MirrorGuard) write(ctx context.Context, request []byte) (_ []byte, err error) {
	var r writeRequest
	if json.Unmarshal(request, &r) != nil || mirrorPaths[r.Resource] == "" {
		return nil, apierrors.NewBadRequest("the controller writes only EndpointSlices, Services and ServiceImports")
	}
	if len(r.Object) > 0 {
		if r.Object, err = g.admit(ctx, r); err != nil {
			return nil, err
		}
	} else if has, err := g.metadata(ctx, r); err != nil {
		return nil, err
	} else if !isGenerated(r.Resource, &has) {
		return nil, forbidden(r, "Causeway did not create it")
	}
	return r.execute(ctx, g.client)
}

// admit returns the object to apply. It is encoded anew, because the API server
// might read the request's JSON differently.
func (g *MirrorGuard) admit(ctx context.Context, r writeRequest) ([]byte, error) {
	o := map[string]object{
		"services": &corev1.Service{}, "endpointslices": &discoveryv1.EndpointSlice{},
		v1beta1.ServiceImportPluralName: &v1beta1.ServiceImport{},
	}[r.Resource]
	if json.Unmarshal(r.Object, o) != nil || o.GetNamespace() != r.Name.Namespace || o.GetName() != r.Name.Name ||
		!isGenerated(r.Resource, o) || len(o.GetFinalizers()) > 0 {
		return nil, forbidden(r, "it is not one of Causeway's generated objects")
	}
	switch o := o.(type) {
	case *corev1.Service:
		if s := &o.Spec; s.Type != corev1.ServiceTypeClusterIP || len(s.Selector)+len(s.ExternalIPs)+len(s.ClusterIPs) > 0 ||
			(s.ClusterIP != "" && s.ClusterIP != corev1.ClusterIPNone) {
			return nil, forbidden(r, "a derived Service has no selector, and only a cluster IP that Kubernetes assigns")
		}
	case *discoveryv1.EndpointSlice:
		if err := g.admitSlice(ctx, r, o); err != nil {
			return nil, err
		}
	}
	return json.Marshal(o)
}

var (
	// mirrorSuffix ends a mirrorName. Kubernetes' own slices have a shorter one.
	mirrorSuffix   = regexp.MustCompile(`-[0-9a-f]{16}$`)
	derivedPattern = regexp.MustCompile(`^derived-[0-9a-f]{16}$`)
)

func (g *MirrorGuard) admitSlice(ctx context.Context, r writeRequest, s *discoveryv1.EndpointSlice) error {
	name := lb.Name{Namespace: s.Namespace, Name: s.Labels[discoveryv1.LabelServiceName]}
	if !strings.HasPrefix(s.Name, name.Name+"-") || !mirrorSuffix.MatchString(s.Name) {
		return forbidden(r, "its name is not that of a mirrored EndpointSlice")
	}
	if derivedPattern.MatchString(name.Name) {
		return nil
	}
	service, err := g.metadata(ctx, writeRequest{Resource: "services", Name: name})
	if err != nil {
		return err
	}
	annotations, _ := lb.NormalizeAnnotations(servicerow.OurAnnotations(service.Annotations))
	annotations, _ = lb.SalvageAnnotations(annotations)
	if annotations[lb.AnnotationGlobal] != "true" || s.Labels[discoveryv1.LabelManagedBy] != k8s.ManagedBy {
		return forbidden(r, "only the remote endpoints of a global Service are mirrored")
	}
	return nil
}

func (g *MirrorGuard) metadata(ctx context.Context, of writeRequest) (metav1.ObjectMeta, error) {
	var o metav1.PartialObjectMetadata
	body, err := of.send(ctx, g.client.Get())
	if err == nil {
		err = json.Unmarshal(body, &o)
	}
	return o.ObjectMeta, err
}

// isGenerated reports whether an object is marked as one that agents maintain.
func isGenerated(resource string, o metav1.Object) bool {
	switch resource {
	case "services":
		return derivedPattern.MatchString(o.GetName())
	case "endpointslices":
		manager := o.GetLabels()[discoveryv1.LabelManagedBy]
		return manager == k8s.ManagedBy || manager == k8s.ExportedBy
	}
	return o.GetAnnotations()[annotationDerived] == derivedName(o).Name
}

func forbidden(r writeRequest, reason string) error {
	return apierrors.NewForbidden(schema.GroupResource{Resource: r.Resource}, r.Name.Name, errors.New(reason))
}
