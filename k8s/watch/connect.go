// Package watch keeps an agent's tables in step with the Kubernetes API.
//
// A [Source] watches Services, EndpointSlices, pods, nodes and policies. On the
// cluster's leader it also writes back what other clusters export, as ServiceImports
// and mirrored EndpointSlices.
package watch

import (
	"fmt"
	"net/url"
	"sync"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/k8s"
)

// wireScheme decodes EndpointSlices as wireSlice.
var wireScheme = sync.OnceValue(func() *runtime.Scheme {
	s := runtime.NewScheme()
	version := discoveryv1.SchemeGroupVersion
	s.AddKnownTypeWithName(version.WithKind("EndpointSlice"), &wireSlice{})
	s.AddKnownTypeWithName(version.WithKind("EndpointSliceList"), &wireSliceList{})
	metav1.AddToGroupVersion(s, version)
	metav1.AddToGroupVersion(s, schema.GroupVersion{Version: "v1"})
	return s
})

// Connect returns a Source that is idle until Run is called. The API server need
// not be reachable. Errors concern the configuration and contain no secrets.
func Connect(cfg k8s.Config) (*Source, error) {
	rc, err := k8s.ClientConfigOf(cfg)
	if err != nil {
		return nil, err
	}
	s := newSource(cfg)
	rc.Wrap(s.api.transport)
	if s.core, err = k8s.ClientFor(rc, "/api", corev1.SchemeGroupVersion); err != nil {
		return nil, err
	}
	if s.slices, err = k8s.ClientFor(rc, "/apis", discoveryv1.SchemeGroupVersion); err != nil {
		return nil, err
	}
	wire := rest.CopyConfig(rc)
	wire.AcceptContentTypes = runtime.ContentTypeProtobuf
	wire.NegotiatedSerializer = serializer.NewCodecFactory(wireScheme()).WithoutConversion()
	if s.wireSlices, err = k8s.ClientFor(wire, "/apis", discoveryv1.SchemeGroupVersion); err != nil {
		return nil, err
	}
	rc.QPS = k8s.LeadingRate
	rc.Burst = k8s.LeadingBurst
	if s.leaderClient, err = k8s.ClientFor(rc, "/api", corev1.SchemeGroupVersion); err != nil {
		return nil, err
	}
	// Custom resources do not support protobuf.
	rc.ContentType = runtime.ContentTypeJSON
	rc.AcceptContentTypes = runtime.ContentTypeJSON
	if s.mcs, err = k8s.ClientFor(rc, "/apis", v1beta1.SchemeGroupVersion); err != nil {
		return nil, err
	}
	if s.custom, err = dynamic.NewForConfig(rc); err != nil {
		return nil, fmt.Errorf("kubernetes: %w", err)
	}
	s.rest = rc
	s.server = s.core.Get().URL().Host
	if u, err := url.Parse(rc.Host); err == nil && u.Host != "" {
		s.server = u.Scheme + "://" + u.Host + u.Path
	}
	return s, nil
}

// REST returns a copy of the API server client configuration.
func (s *Source) REST() *rest.Config { return rest.CopyConfig(s.rest) }
