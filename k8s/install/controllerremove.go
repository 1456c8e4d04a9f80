package install

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/retry"

	"causeway/k8s/controller/pool"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/rollout"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
	"causeway/lb/gateway"
)

// removeDisabled removes a feature or the whole controller if the installed options
// have it and the wanted ones do not. It runs before the new options are stored,
// so that a repeated command finishes an interrupted one.
func (c *Cluster) removeDisabled(ctx context.Context, has *options.Options, wanted options.Options, s Settings) error {
	if has == nil {
		return nil
	}
	gone, err := obsoleteObjects(*has, wanted)
	if err != nil || len(gone) == 0 {
		return err
	}
	if s.DryRun {
		for _, e := range gone {
			s.Report(progress.Step{Object: e.String(), Did: progress.Deleted})
		}
		return nil
	}
	if has.Gateway.Enabled && !wanted.Gateway.Enabled {
		if err := stopGateway(ctx, c.api, has.Namespace, s.Report); err != nil {
			return fmt.Errorf("%w; the controller is stopped: fix the cause and repeat this command", err)
		}
	}
	for _, e := range gone {
		if err := deleteOwn(ctx, c.api, e, s.Report); err != nil {
			return err
		}
	}
	return nil
}

// stopGateway deletes the controller and its generated Services. The next controller replaces its
// rows in one step, so the access controls of Services never lapse.
func stopGateway(ctx context.Context, api *kube.Client, namespace string, report func(progress.Step)) error {
	if err := api.Delete(ctx, controllerDeployment(namespace), report); err != nil {
		return err
	}

	return releaseServices(ctx, api, isGenerated, report)
}

func isGenerated(s *corev1.Service) bool {
	return s.Labels[gateway.LabelServiceProxy] == gateway.ServiceProxyName
}

func anyService(*corev1.Service) bool { return true }

// obsoleteObjects returns the objects that are no longer wanted, in the
// order of deletion.
func obsoleteObjects(has, wanted options.Options) ([]kube.Entry, error) {
	old, err := chart.Entries(has)
	if err != nil {
		return nil, err
	}
	retained, err := chart.Entries(wanted)
	slices.Reverse(old)
	return slices.DeleteFunc(old, func(e kube.Entry) bool {
		return slices.ContainsFunc(retained, func(k kube.Entry) bool { return k.String() == e.String() })
	}), err
}

// cleanUp stops the controller and runs the cleanup Job. It does nothing if the
// controller's permissions are already gone.
func (c *Cluster) cleanUp(ctx context.Context, o options.Options, report func(progress.Step)) error {
	job, err := chart.CleanupJob(o)
	if err != nil {
		return err
	}

	binding := kube.Named("rbac.authorization.k8s.io/v1", "RoleBinding", o.Namespace, ControllerName)
	if _, err := c.api.Resource(binding).Get(ctx, binding.GetName(), metav1.GetOptions{}); apierrors.IsNotFound(err) {
		return nil
	} else if err != nil {
		return c.api.Explain(binding, err)
	}
	for _, e := range []kube.Entry{controllerDeployment(o.Namespace), job} { // An earlier attempt may have left its Job.
		if err := c.api.Delete(ctx, e, report); err != nil {
			return err
		}
	}
	if err := c.api.Apply(ctx, []kube.Entry{job}, true, false, report); err != nil {
		return err
	}
	return errors.Join(c.rollouts.WaitForJob(ctx, job, report), c.api.Delete(ctx, job, report))
}

// uninstallController cleans up after the controller. A broken installation
// must remain removable, so a failed Job is only a warning.
func (c *Cluster) uninstallController(ctx context.Context, o options.Options, report func(progress.Step)) error {
	err := c.cleanUp(ctx, o, report)
	if errors.Is(err, rollout.ErrCleanup) {
		report(progress.LeftWithWarning("routes", err.Error()))
	} else if err != nil {
		return err
	}
	// The Job does not run if a Helm release is already gone.
	return releaseServices(ctx, c.api, anyService, report)
}

// releaseServices deletes the selected Services that are generated, and takes the pool's addresses
// from the others. It does not wait for a cloud's load balancers to be deleted.
func releaseServices(ctx context.Context, api *kube.Client, selects func(*corev1.Service) bool, report func(progress.Step)) error {
	return retry.RetryOnConflict(retry.DefaultBackoff, func() error {
		services, err := kube.List[corev1.Service](ctx, api, metav1.NamespaceAll, metav1.ListOptions{})
		if err != nil {
			return fmt.Errorf("the API server %s: list Services: %w", api.Host, err)
		}
		for i := range services {
			if selects(&services[i]) {
				err = errors.Join(err, releaseService(ctx, api, &services[i], report))
			}
		}
		return err
	})
}

func releaseService(ctx context.Context, api *kube.Client, s *corev1.Service, report func(progress.Step)) error {
	object := "Service " + s.Namespace + "/" + s.Name
	var request *rest.Request
	switch released := pool.WithAddresses(s, nil, time.Now()); {
	case s.DeletionTimestamp != nil:
		return nil
	case isGenerated(s):
		request = api.Core.Delete()
	case released != nil:
		request = api.Core.Put().SubResource("status").Body(released)
		object = "the pool's addresses of " + object
	default:
		return nil
	}
	err := request.Namespace(s.Namespace).Resource("services").Name(s.Name).Do(ctx).Error()
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("the API server %s: delete %s: %w", api.Host, object, err)
	}
	report(progress.Step{Object: object, Did: progress.Deleted})
	return nil
}

func controllerDeployment(namespace string) kube.Entry {
	return kube.Named("apps/v1", "Deployment", namespace, ControllerName)
}
