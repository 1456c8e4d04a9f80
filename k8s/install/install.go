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
)

// ErrNotInstalled means that the namespace has no installation.
var ErrNotInstalled = errors.New("causeway is not installed")

// Settings controls how Install applies objects.
type Settings struct {
	// ForceConflicts takes ownership of fields set by other field managers.
	ForceConflicts bool
	// DryRun validates all objects on the API server without changing anything.
	DryRun bool
	// Report is called with the outcome for each object.
	Report func(Step)
}

// NewStoreToken returns a token for a new installation.
func NewStoreToken() string { return strings.ToLower(rand.Text()) }

// Installed returns the options of the installation in a namespace, or
// ErrNotInstalled if there is none.
func (c *Cluster) Installed(ctx context.Context, namespace string) (*Options, error) {
	return c.api.installed(ctx, namespace)
}

func (c *apiClient) installed(ctx context.Context, namespace string) (*Options, error) {
	configMap, err := getObject[corev1.ConfigMap](ctx, c, namespace, OptionsName)
	switch {
	case apierrors.IsNotFound(err):
		if release := c.helmRelease(ctx, namespace); release != "" {
			return nil, fmt.Errorf("%w by this command in the namespace %s of %s, but by Helm: "+
				"use helm upgrade or helm uninstall for its release %s",
				ErrNotInstalled, namespace, c.host, release)
		}
		return nil, fmt.Errorf("%w in the namespace %s of %s", ErrNotInstalled, namespace, c.host)
	case err != nil:
		return nil, fmt.Errorf("the API server %s: %w", c.host, err)
	}
	o := &Options{}
	if err := yaml.UnmarshalStrict([]byte(configMap.Data[optionsKey]), o); err != nil {
		return nil, fmt.Errorf("ConfigMap %s/%s has no options that this version can read: %w",
			namespace, OptionsName, err)
	}
	return o, nil
}

// helmRelease returns the Helm release that owns a namespace's agents, or "" if
// there is none or the user cannot read them.
func (c *apiClient) helmRelease(ctx context.Context, namespace string) string {
	agents, err := getObject[appsv1.DaemonSet](ctx, c, namespace, AgentName)
	if err != nil {
		return ""
	}
	return agents.Annotations["meta.helm.sh/release-name"]
}

// Install creates or updates objects to match the options. It is idempotent. It
// does not wait for pods; see Wait.
func (c *Cluster) Install(ctx context.Context, o Options, s Settings) error {
	if err := o.Check(); err != nil {
		return err
	}
	if err := c.preflight.checkMonitoring(ctx, o); err != nil {
		return err
	}
	moved := -1
	has, err := c.Installed(ctx, o.Namespace)
	switch {
	case errors.Is(err, ErrNotInstalled):
	case err != nil:
		return err
	default:
		if err := has.CheckChange(&o); err != nil {
			return err
		}
		moved, _ = has.movedMember(&o) // checked above
	}
	objects, err := Objects(o)
	if err != nil {
		return err
	}
	all, err := entries(objects)
	if err != nil {
		return err
	}
	all = c.api.supported(ctx, all, s.Report)
	types, err := c.crds.definitionsToApply(ctx, s.Report, installedByUs)
	if err != nil {
		return err
	}
	if o.Gateway.Enabled {
		crds, err := c.crds.gatewayDefinitionsToApply(ctx, s.Report)
		if err != nil {
			return err
		}
		types = append(types, crds...)
	}
	// Create the namespace, then the stored options, then the CA, and finally
	// the objects that use it.
	first, rest := slices.Concat(all[:2], types), all[2:]
	// A moving member's volume is recreated, so do not try to update it.
	moves := func(e entry) bool { return e.GetKind() == "PersistentVolume" && e.GetName() == memberName(moved) }
	all, volume := slices.DeleteFunc(slices.Concat(first, rest), moves), slices.IndexFunc(rest, moves)
	if s.DryRun {
		if volume >= 0 {
			s.Report(Step{Object: rest[volume].String(), Did: Configured, Text: "recreated on " + o.StoreNodes[moved]})
		}
		if err := c.api.apply(ctx, all, s.ForceConflicts, true, s.Report); err != nil {
			return err
		}
		if err := c.removeDisabled(ctx, has, o, s); err != nil {
			return err
		}
		return c.ensureAuthority(ctx, o, true, s.Report)
	}
	if err := c.api.apply(ctx, all, s.ForceConflicts, true, func(Step) {}); err != nil {
		return err
	}
	if err := c.removeDisabled(ctx, has, o, s); err != nil {
		return err
	}
	if volume >= 0 {
		if err := c.evictMember(ctx, o.Namespace, rest[volume], s.Report); err != nil {
			return err
		}
	}
	if err := c.api.apply(ctx, first, s.ForceConflicts, false, s.Report); err != nil {
		return err
	}
	if err := c.ensureAuthority(ctx, o, false, s.Report); err != nil {
		return err
	}
	if o.Gateway.Enabled {
		if err := c.crds.waitForGatewayClassCRD(ctx); err != nil {
			return err
		}
	}
	return c.api.apply(ctx, rest, s.ForceConflicts, false, s.Report)
}
