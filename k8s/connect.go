package k8s

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/clustermesh/table"
)

// Config specifies the API server connection and the tables to populate.
type Config struct {
	// Kubeconfig is the path of a kubeconfig file. Context selects a context in
	// it; "" means the current one.
	Kubeconfig, Context string
	// InCluster uses the pod's service account instead of a kubeconfig.
	InCluster bool
	// Node is the name of this machine's Node.
	Node string
	// Cluster and ClusterID identify the local cluster, to which all rows belong.
	Cluster   string
	ClusterID uint8
	// Chained is true if another CNI plugin provides the pod network.
	Chained bool
	// Cilium is true if that plugin is Cilium.
	Cilium bool
	// RouteByAddress is true if nodes have no pod CIDRs.
	RouteByAddress bool
	// IgnoreExternalIPs leaves the Services' spec.externalIPs unserved.
	IgnoreExternalIPs bool
	Tables            *table.Tables
	// Refusals records the rejected parts of Services.
	Refusals *table.Refusals
	// Version is this binary's version, for the API server's log.
	Version string
	Log     *slog.Logger
}

// Per-node request rate limit, excluding watches. An agent lists and watches
// four kinds of objects, and writes few Events.
const (
	requestRate  = 10
	requestBurst = 20
	// leadingRate and leadingBurst apply to the cluster's leader agent.
	leadingRate  = 50
	leadingBurst = 100
)

// scheme holds only the types in use. client-go's full scheme would take megabytes.
var scheme = sync.OnceValue(func() *runtime.Scheme {
	s := runtime.NewScheme()
	utilruntime.Must(corev1.AddToScheme(s))
	utilruntime.Must(discoveryv1.AddToScheme(s))
	utilruntime.Must(v1beta1.Install(s))
	metav1.AddToGroupVersion(s, schema.GroupVersion{Version: "v1"})
	return s
})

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
func Connect(cfg Config) (*Source, error) {
	rc, err := restConfig(cfg)
	if err != nil {
		return nil, err
	}
	s := newSource(cfg)
	rc.Wrap(s.api.transport)
	if s.core, err = clientFor(rc, "/api", corev1.SchemeGroupVersion); err != nil {
		return nil, err
	}
	if s.slices, err = clientFor(rc, "/apis", discoveryv1.SchemeGroupVersion); err != nil {
		return nil, err
	}
	wire := rest.CopyConfig(rc)
	wire.AcceptContentTypes = runtime.ContentTypeProtobuf
	wire.NegotiatedSerializer = serializer.NewCodecFactory(wireScheme()).WithoutConversion()
	if s.wireSlices, err = clientFor(wire, "/apis", discoveryv1.SchemeGroupVersion); err != nil {
		return nil, err
	}
	rc.QPS = leadingRate
	rc.Burst = leadingBurst
	if s.leaderClient, err = clientFor(rc, "/api", corev1.SchemeGroupVersion); err != nil {
		return nil, err
	}
	// Custom resources do not support protobuf.
	rc.ContentType = runtime.ContentTypeJSON
	rc.AcceptContentTypes = runtime.ContentTypeJSON
	if s.mcs, err = clientFor(rc, "/apis", v1beta1.SchemeGroupVersion); err != nil {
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

func restConfig(cfg Config) (rc *rest.Config, err error) {
	switch {
	case cfg.InCluster && cfg.Kubeconfig != "":
		return nil, errors.New("kubernetes: both inCluster and kubeconfig are set; remove one")
	case cfg.InCluster:
		if rc, err = agentInClusterConfig(); err != nil {
			return nil, fmt.Errorf("kubernetes.inCluster: %w; set kubeconfig if the agent does not run in a pod", err)
		}
	default:
		if rc, err = fromKubeconfig(cfg.Kubeconfig, cfg.Context); err != nil {
			return nil, err
		}
	}
	rc.UserAgent = "causeway-agent/" + cfg.Version
	rc.QPS = requestRate
	rc.Burst = requestBurst
	rc.AcceptContentTypes = runtime.ContentTypeProtobuf + "," + runtime.ContentTypeJSON
	rc.ContentType = runtime.ContentTypeProtobuf
	rc.NegotiatedSerializer = serializer.NewCodecFactory(scheme()).WithoutConversion()
	return rc, nil
}

func fromKubeconfig(file, name string) (*rest.Config, error) {
	if _, err := os.ReadFile(file); err != nil {
		return nil, fmt.Errorf("kubernetes.kubeconfig: %w", err)
	}
	loaded, err := (&clientcmd.ClientConfigLoadingRules{ExplicitPath: file}).Load()
	if err != nil { // The parser's error may quote secrets from the file.
		return nil, fmt.Errorf(
			"kubernetes.kubeconfig %s is not a kubeconfig; run kubectl --kubeconfig %s config view for details",
			file, file)
	}
	rc, err := clientcmd.NewDefaultClientConfig(*loaded,
		&clientcmd.ConfigOverrides{CurrentContext: name}).ClientConfig()
	if err != nil {
		return nil, fmt.Errorf("kubernetes.kubeconfig %s: %w; it has the contexts %s",
			file, err, strings.Join(slices.Sorted(maps.Keys(loaded.Contexts)), ", "))
	}
	return rc, nil
}

// CoreClient returns a client for the core API and for ungrouped paths such as
// /version. It does not connect.
func CoreClient(cfg *rest.Config) (rest.Interface, error) {
	rc := rest.CopyConfig(cfg)
	rc.NegotiatedSerializer = serializer.NewCodecFactory(scheme()).WithoutConversion()
	return clientFor(rc, "/api", corev1.SchemeGroupVersion)
}

func clientFor(rc *rest.Config, path string, version schema.GroupVersion) (rest.Interface, error) {
	of := rest.CopyConfig(rc)
	of.APIPath = path
	of.GroupVersion = &version
	client, err := rest.RESTClientFor(of)
	if err != nil {
		return nil, fmt.Errorf("kubernetes: %w", err)
	}
	return client, nil
}
