package k8s

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"causeway/internal/publicca"
)

// ClientConfig lets packages that do not import client-go hold a configuration.
type ClientConfig = rest.Config

// RESTConfig returns an API server client configuration without connecting. If
// inCluster is set, it uses the pod's service account. Otherwise it uses the
// kubeconfig file (by default $KUBECONFIG or ~/.kube/config) and context (by
// default the current one).
func RESTConfig(kubeconfig, context string, inCluster bool) (*rest.Config, error) {
	if inCluster {
		cfg, err := rest.InClusterConfig()
		if err != nil {
			return nil, fmt.Errorf("kubernetes: not running in a pod with a service account: %w", err)
		}
		return cfg, nil
	}
	rules := loadingRules(kubeconfig)
	cfg, err := clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules,
		&clientcmd.ConfigOverrides{CurrentContext: context}).ClientConfig()
	if err == nil {
		if cfg.CAFile == "" && len(cfg.CAData) == 0 && !cfg.Insecure {
			publicca.Install()
		}
		return cfg, nil
	}

	switch names, listErr := Contexts(kubeconfig); {
	case listErr != nil:
	case len(names) == 0:
		return nil, errors.New("no kubeconfig found: set KUBECONFIG, or specify a file with --kubeconfig")
	case clientcmd.IsEmptyConfig(err):
		return nil, fmt.Errorf("the kubeconfig has no current context: specify one of %s with --context", strings.Join(names, ", "))
	case context != "" && !slices.Contains(names, context):
		return nil, fmt.Errorf("kubernetes: there is no context %q in the kubeconfig; it has %s",
			context, strings.Join(names, ", "))
	}
	return nil, fmt.Errorf("kubernetes: %w: specify a file with --kubeconfig, and one of its contexts with --context",
		err)
}

func loadingRules(kubeconfig string) *clientcmd.ClientConfigLoadingRules {
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = kubeconfig
	return rules
}

// Contexts lists the contexts in a kubeconfig file. An empty path has the same
// default as in RESTConfig.
func Contexts(kubeconfig string) ([]string, error) {
	loaded, err := loadingRules(kubeconfig).Load()
	if err != nil {
		return nil, fmt.Errorf("kubernetes: %w: specify a file with --kubeconfig", err)
	}
	return slices.Sorted(maps.Keys(loaded.Contexts)), nil
}

// CurrentContext returns the current context of a kubeconfig file, or "".
func CurrentContext(kubeconfig string) string {
	loaded, err := loadingRules(kubeconfig).Load()
	if err != nil {
		return ""
	}
	return loaded.CurrentContext
}

// Clusters is like Contexts, but returns one context per API server: the current
// context, or else the first.
func Clusters(kubeconfig string) (names []string, err error) {
	loaded, err := loadingRules(kubeconfig).Load()
	if err != nil {
		return nil, fmt.Errorf("kubernetes: %w: specify a file with --kubeconfig", err)
	}
	servers := map[string]bool{}
	take := func(name string) {
		c := loaded.Contexts[name]
		if c == nil || loaded.Clusters[c.Cluster] == nil {
			return
		}
		if server := loaded.Clusters[c.Cluster].Server; !servers[server] {
			servers[server] = true
			names = append(names, name)
		}
	}
	take(loaded.CurrentContext)
	for _, name := range slices.Sorted(maps.Keys(loaded.Contexts)) {
		take(name)
	}
	slices.Sort(names)
	return names, nil
}

// ContextNamespace returns the namespace that kubectl uses in a context by default.
// The arguments are those of RESTConfig.
func ContextNamespace(kubeconfig, context string) string {
	namespace, _, err := clientcmd.NewNonInteractiveDeferredLoadingClientConfig(loadingRules(kubeconfig),
		&clientcmd.ConfigOverrides{CurrentContext: context}).Namespace()
	if err != nil {
		return "default"
	}
	return namespace
}
