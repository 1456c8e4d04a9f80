package install

import (
	"context"
	"errors"
	"fmt"
	"net/url"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/etcdstore"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/uninstall"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// Preparation configures [Cluster.Prepare].
type Preparation struct {
	Namespace, ClusterName string
	// Authority generates the CA if its Secret does not exist.
	Authority bool
	Gateway   bool
	// TLSInspection adds the CRD of ReferenceGrants.
	TLSInspection bool
	// Release and Values are a Helm release's name and its values, in YAML or JSON.
	// Without them, nothing is checked, repaired or detected.
	Release, Values string
}

// Prepare does for a Helm release what Install does besides applying objects.
// It checks the values, repairs the installation, and creates what a chart cannot
// render: the detected settings, the CA, which is random, and the CRDs that other
// software may own. It is idempotent, and may run concurrently. Its messages name
// Helm values if the caller has called helmvalues.WordForChart.
func (c *Cluster) Prepare(ctx context.Context, p Preparation, report func(progress.Step)) error {
	if p.Authority {
		if err := c.checkAuthority(ctx, p.Namespace); kube.FromServer(err) {
			return err
		} else if err != nil {
			return fmt.Errorf("%w: %w", ErrRejected, err)
		}
	}
	if p.Values == "" {
		return c.createUnrendered(ctx, p, report)
	}

	err := c.prepareRelease(ctx, p, report)
	if _, unreachable := errors.AsType[*url.Error](err); unreachable {
		return fmt.Errorf("%w; without kube-proxy, set apiServer.host to the API server's address", err)
	}
	return err
}

func (c *Cluster) prepareRelease(ctx context.Context, p Preparation, report func(progress.Step)) error {
	s, err := c.checkRelease(ctx, p, report)
	if err != nil && !kube.FromServer(err) {
		return fmt.Errorf("%w: %w", ErrRejected, err)
	} else if err != nil {
		return err
	}
	if err := c.createUnrendered(ctx, p, report); err != nil {
		return err
	}
	if err := keepAgentWrites(ctx, c.api, s.has, s.wanted, report); err != nil {
		return err
	}
	if err := etcdstore.Prepare(ctx, c.api, s.wanted, report); err != nil {
		return err
	}
	if err := c.record(ctx, s.wanted, s.detected, report); err != nil {
		return err
	}
	return c.deleteFinishedJobs(ctx, p.Namespace, report)
}

func (c *Cluster) createUnrendered(ctx context.Context, p Preparation, report func(progress.Step)) error {
	if p.Authority {
		if err := c.generateAuthority(ctx, p, report); err != nil {
			return err
		}
	}
	crds, err := c.crds.DefinitionsToApply(ctx, report, func(has *unstructured.Unstructured) bool {
		return crds.InstalledByUs(has) || crds.IsCiliumSubstitute(has)
	})
	if err != nil {
		return err
	}
	// kubectl owns their fields if the user has applied the output of "clustermesh crds".
	if err := c.api.Apply(ctx, crds, true, false, report); err != nil {
		return err
	}
	if p.Gateway {
		return c.PrepareGateway(ctx, report)
	}
	if p.TLSInspection {
		if crds, err = c.crds.GrantDefinitionToApply(ctx, report); err != nil {
			return err
		}
		if err := c.api.Apply(ctx, crds, false, false, report); err != nil {
			return err
		}
	}
	return uninstall.DeleteGatewayClass(ctx, c.api, report)
}

// generateAuthority only ever creates the Secret, so the first writer wins.
func (c *Cluster) generateAuthority(ctx context.Context, p Preparation, report func(progress.Step)) error {
	o := options.Options{ClusterName: p.ClusterName, Namespace: p.Namespace}
	err := c.ensureAuthority(ctx, o, false, report)
	if apierrors.IsAlreadyExists(err) {
		err = c.ensureAuthority(ctx, o, false, report)
	}
	return err
}

// PrepareGateway applies Gateway API's CRDs by the same rules as Install, and
// the GatewayClass.
func (c *Cluster) PrepareGateway(ctx context.Context, report func(progress.Step)) error {
	crds, err := c.crds.GatewayDefinitionsToApply(ctx, report)
	if err != nil {
		return err
	}
	if err := c.api.Apply(ctx, crds, false, false, report); err != nil {
		return err
	}
	if err := c.crds.WaitForGatewayClassCRD(ctx); err != nil {
		return err
	}
	return c.api.Apply(ctx, []kube.Entry{chart.GatewayClass()}, false, false, report)
}
