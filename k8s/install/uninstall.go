package install

import (
	"context"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// Uninstall deletes an installation in reverse order, waits for each object and
// reports it. Unless purge is set, it keeps the etcd volumes, CA, options and
// namespace, so that peers recognize a later installation, and the CRDs in use.
func (c *Cluster) Uninstall(ctx context.Context, namespace string, purge bool, report func(progress.Step)) error {
	o, err := c.Installed(ctx, namespace)
	if err != nil {
		return err
	}
	return c.Remove(ctx, o, purge, report)
}

// WarnOfPeers reports the peers that an uninstall would leave connected.
func (c *Cluster) WarnOfPeers(ctx context.Context, o *options.Options, report func(progress.Step)) {
	c.uninstaller.WarnOfPeers(ctx, o, report)
}

// Remove is Uninstall with the installation's options, in which the caller may
// have replaced an image that does not run.
func (c *Cluster) Remove(ctx context.Context, o *options.Options, purge bool, report func(progress.Step)) error {
	return c.uninstaller.Remove(ctx, o, purge, report)
}

// CleanNodes cleans the nodes of an installation whose objects are gone, as after
// helm uninstall, and removes its mirrors and statuses from the API. With purge, it also
// deletes the nodes' keys and credentials.
//
// o needs only the namespace and the image; without a mode, that and the CNI directories are
// detected. It changes nothing while agents are installed, in any namespace. It reports the
// nodes that it cannot clean, and does not fail for them.
func (c *Cluster) CleanNodes(ctx context.Context, o options.Options, purge bool, report func(progress.Step)) error {
	return c.uninstaller.CleanNodes(ctx, o, purge, report)
}

// CleanRelease is CleanNodes for the chart's post-delete hook, which runs image. It
// also removes what the controller has left in Kubernetes.
func (c *Cluster) CleanRelease(ctx context.Context, namespace, image string, report func(progress.Step)) error {
	installed := func() (*options.Options, error) { return c.installedIfAny(ctx, namespace) }
	return c.uninstaller.CleanRelease(ctx, installed, image, report)
}

// StopGateway deletes the controller's Deployment and the GatewayClass.
func (c *Cluster) StopGateway(ctx context.Context, namespace string, report func(progress.Step)) error {
	return c.uninstaller.StopGateway(ctx, namespace, report)
}

// HasLeftovers reports whether a namespace has the CA of an installation, but not
// its agents. It is for a namespace whose stored options are gone too.
func (c *Cluster) HasLeftovers(ctx context.Context, namespace string) bool {
	_, agents := kube.Get[appsv1.DaemonSet](ctx, c.api, namespace, AgentName)
	_, ca := kube.Get[corev1.Secret](ctx, c.api, namespace, AuthorityName)
	return apierrors.IsNotFound(agents) && ca == nil
}
