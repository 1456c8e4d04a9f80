// Package k8s creates clients of the Kubernetes API, and names the labels and addresses
// that Causeway reads from its objects. Package watch has the agent's watches.
package k8s

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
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
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/clustermesh/table"
	"causeway/policy"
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
	// LeadingRate and LeadingBurst apply to the cluster's leader agent.
	LeadingRate  = 50
	LeadingBurst = 100
)

// Scheme holds only the types in use. client-go's full scheme would take megabytes.
var Scheme = sync.OnceValue(func() *runtime.Scheme {
	s := runtime.NewScheme()
	utilruntime.Must(corev1.AddToScheme(s))
	utilruntime.Must(discoveryv1.AddToScheme(s))
	utilruntime.Must(v1beta1.Install(s))
	metav1.AddToGroupVersion(s, schema.GroupVersion{Version: "v1"})
	return s
})

func ClientConfigOf(cfg Config) (rc *rest.Config, err error) {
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
	rc.NegotiatedSerializer = serializer.NewCodecFactory(Scheme()).WithoutConversion()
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
	rc.NegotiatedSerializer = serializer.NewCodecFactory(Scheme()).WithoutConversion()
	return ClientFor(rc, "/api", corev1.SchemeGroupVersion)
}

func ClientFor(rc *rest.Config, path string, version schema.GroupVersion) (rest.Interface, error) {
	of := rest.CopyConfig(rc)
	of.APIPath = path
	of.GroupVersion = &version
	client, err := rest.RESTClientFor(of)
	if err != nil {
		return nil, fmt.Errorf("kubernetes: %w", err)
	}
	return client, nil
}

// ConditionType avoids the condition that Cilium's operator sets on its own
// policy kinds. The two would overwrite each other endlessly.
func (c *Config) ConditionType(ref policy.Ref, name string) string {
	if c.Cilium && name == "Valid" && strings.HasPrefix(ref.Kind, "Cilium") {
		return "causeway.io/Valid"
	}
	return name
}
