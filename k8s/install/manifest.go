package install

import (
	"context"

	"k8s.io/apimachinery/pkg/runtime"

	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// Manifest returns an installation as YAML documents, without the CA's Secret.
func Manifest(o options.Options) ([]byte, error) {
	return manifest(o, func(all []kube.Entry) []kube.Entry { return all })
}

// Manifest is like the function Manifest, but omits and reports the objects
// that this cluster's version does not support.
func (c *Cluster) Manifest(ctx context.Context, o options.Options, report func(progress.Step)) ([]byte, error) {
	return manifest(o, func(all []kube.Entry) []kube.Entry { return chart.Supported(ctx, c.api, all, report) })
}

func manifest(o options.Options, filter func([]kube.Entry) []kube.Entry) ([]byte, error) {
	if err := o.Check(); err != nil {
		return nil, err
	}
	all, err := chart.Entries(o)
	if err != nil {
		return nil, err
	}
	return kube.Documents(filter(all))
}

// Objects returns an installation's objects in creation order, except for the CA's Secret.
// The options must have passed Check.
func Objects(o options.Options) ([]runtime.Object, error) { return chart.Objects(o) }

// AgentConfig returns the configuration that all agents of an installation share.
func AgentConfig(o options.Options) (string, error) { return chart.AgentConfig(o) }
