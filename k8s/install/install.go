package install

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"sigs.k8s.io/yaml"

	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/etcdstore"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// ErrNotInstalled means that the namespace has no installation.
var ErrNotInstalled = errors.New("causeway is not installed")

// ErrHelmRelease accompanies ErrNotInstalled if Helm manages the installation.
var ErrHelmRelease = errors.New("by Helm")

// Settings controls how Install applies objects.
type Settings struct {
	// ForceConflicts takes ownership of fields set by other field managers.
	ForceConflicts bool
	// DryRun validates all objects on the API server without changing anything.
	DryRun bool
	// ImageVersion is the image's version. Without it, a new image counts as this version.
	ImageVersion string
	// Report is called with the outcome for each object.
	Report func(progress.Step)
}

// NewStoreToken returns a token for a new installation.
func NewStoreToken() string { return strings.ToLower(rand.Text()) }

// Installed returns the options of the installation in a namespace, or
// ErrNotInstalled if there is none.
func (c *Cluster) Installed(ctx context.Context, namespace string) (*options.Options, error) {
	configMap, err := kube.Get[corev1.ConfigMap](ctx, c.api, namespace, OptionsName)
	switch {
	case apierrors.IsNotFound(err):
		if release := c.helmRelease(ctx, namespace); release != "" {
			return nil, c.managedByHelm(namespace, release)
		}
		return nil, fmt.Errorf("%w in the namespace %s of %s", ErrNotInstalled, namespace, c.api.Host)
	case err != nil:
		return nil, fmt.Errorf("the API server %s: %w", c.api.Host, err)
	}
	o, err := options.ParseStored(configMap, yaml.UnmarshalStrict)
	if err != nil {
		return nil, fmt.Errorf("ConfigMap %s/%s has no options that this version can read: %w",
			namespace, OptionsName, err)
	}

	etcdstore.FollowGrowth(ctx, c.api, configMap, o)
	if o.Release == "" {
		return o, nil
	}
	// After helm uninstall, the CLI can reinstall or purge what remains.
	if agents, err := kube.Find[appsv1.DaemonSet](ctx, c.api, namespace, AgentName); err != nil {
		return nil, err
	} else if agents != nil && agents.DeletionTimestamp == nil {
		return nil, c.managedByHelm(namespace, o.Release)
	}
	o.Release = ""
	return o, nil
}

// installedIfAny is Installed, but returns nil in place of ErrNotInstalled.
func (c *Cluster) installedIfAny(ctx context.Context, namespace string) (*options.Options, error) {
	o, err := c.Installed(ctx, namespace)
	if errors.Is(err, ErrNotInstalled) {
		return nil, nil
	}
	return o, err
}

func (c *Cluster) managedByHelm(namespace, release string) error {
	return fmt.Errorf("%w by this command in the namespace %s of %s, but %w: "+
		"use helm upgrade or helm uninstall for its release %s",
		ErrNotInstalled, namespace, c.api.Host, ErrHelmRelease, release)
}

// helmRelease returns the Helm release that owns a namespace's agents, or "" if
// there is none or the user cannot read them.
func (c *Cluster) helmRelease(ctx context.Context, namespace string) string {
	agents, err := kube.Get[appsv1.DaemonSet](ctx, c.api, namespace, AgentName)
	if err != nil {
		return ""
	}
	return agents.Annotations[annotationHelmRelease]
}

// Install creates or updates objects to match the options. It is idempotent. It
// does not wait for pods; see Wait.
func (c *Cluster) Install(ctx context.Context, o options.Options, s Settings) error {
	has, err := c.installedIfAny(ctx, o.Namespace)
	if err != nil {
		return err
	}
	if err := c.admit(ctx, has, o); err != nil {
		return err
	}
	if err := c.checkAuthority(ctx, o.Namespace); err != nil {
		return err
	}
	objects, err := chart.Objects(o)
	if err != nil {
		return err
	}
	markInstaller(objects, c.installerOf(ctx, o, s))
	all, err := kube.Entries(objects)
	if err != nil {
		return err
	}
	all = chart.Supported(ctx, c.api, all, s.Report)
	types, err := c.crds.DefinitionsToApply(ctx, s.Report, crds.InstalledByUs)
	if err != nil {
		return err
	}
	if o.Gateway.Enabled {
		crds, err := c.crds.GatewayDefinitionsToApply(ctx, s.Report)
		if err != nil {
			return err
		}
		types = append(types, crds...)
	} else if o.TLSInspection.Enabled {
		crds, err := c.crds.GrantDefinitionToApply(ctx, s.Report)
		if err != nil {
			return err
		}
		types = append(types, crds...)
	}
	// Create the namespace, then the stored options, then the CA, and finally
	// the objects that use it.
	first := slices.Concat(all[:2], types)
	rest := all[2:]
	all, err = etcdstore.WithLiveSpec(ctx, c.api, slices.Concat(first, rest))
	if err != nil {
		return err
	}
	if s.DryRun {
		if err := c.api.Apply(ctx, all, s.ForceConflicts, true, s.Report); err != nil {
			return err
		}
		if err := c.uninstaller.RemoveDisabled(ctx, has, o, s.DryRun, s.Report); err != nil {
			return err
		}
		return c.ensureAuthority(ctx, o, true, s.Report)
	}
	if err := c.api.Apply(ctx, all, s.ForceConflicts, true, func(progress.Step) {}); err != nil {
		return err
	}
	if err := keepAgentWrites(ctx, c.api, has, o, s.Report); err != nil {
		return err
	}
	if err := c.uninstaller.RemoveDisabled(ctx, has, o, s.DryRun, s.Report); err != nil {
		return err
	}
	if err := c.api.Apply(ctx, first, s.ForceConflicts, false, s.Report); err != nil {
		return err
	}
	if err := c.ensureAuthority(ctx, o, false, s.Report); err != nil {
		return err
	}
	if err := etcdstore.Prepare(ctx, c.api, o, s.Report); err != nil {
		return err
	}
	if rest, err = etcdstore.WithoutReplicas(ctx, c.api, rest); err != nil {
		return err
	}
	if o.Gateway.Enabled {
		if err := c.crds.WaitForGatewayClassCRD(ctx); err != nil {
			return err
		}
	}
	return c.api.Apply(ctx, rest, s.ForceConflicts, false, s.Report)
}
