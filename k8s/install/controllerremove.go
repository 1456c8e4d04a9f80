package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/retry"

	"causeway/k8s/controller/pool"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
	"causeway/lb/gateway"
)

// errCleanup means that the cleanup Job ran out of attempts or time.
var errCleanup = errors.New("the controller's routes and addresses could not be removed")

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
		if err := c.api.stopGateway(ctx, has.Namespace, s.Report); err != nil {
			return fmt.Errorf("%w; the controller is stopped: fix the cause and repeat this command", err)
		}
	}
	for _, e := range gone {
		if err := c.api.delete(ctx, e, s.Report); err != nil {
			return err
		}
	}
	return nil
}

// stopGateway deletes the controller and its generated Services. The next controller replaces its
// rows in one step, so the access controls of Services never lapse.
func (c *apiClient) stopGateway(ctx context.Context, namespace string, report func(progress.Step)) error {
	if err := c.delete(ctx, controllerDeployment(namespace), report); err != nil {
		return err
	}

	return c.releaseServices(ctx, isGenerated, report)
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
		if err := c.api.delete(ctx, e, report); err != nil {
			return err
		}
	}
	if err := c.api.apply(ctx, []kube.Entry{job}, true, false, report); err != nil {
		return err
	}
	return errors.Join(c.rollouts.waitForJob(ctx, job, report), c.api.delete(ctx, job, report))
}

// waitForJob returns errCleanup, with the last known cause, if the Job fails.
func (rw rolloutWaiter) waitForJob(ctx context.Context, job kube.Entry, report func(progress.Step)) error {
	// A Job that runs out of time deletes its pods, and the cause with them.
	cause := ""
	err := rw.waitFor(ctx, job, func(s progress.Step) {
		if s.Did == progress.Waiting {
			cause = s.Text
		}
		report(s)
	})
	if errors.Is(err, errCleanup) && cause != "" {
		return fmt.Errorf("%w (%s)", err, cause)
	}
	return err
}

func jobProgress(job *unstructured.Unstructured) (text string, done bool, err error) {
	if _, complete := kube.Condition(job, "Complete"); complete {
		return "completed", true, nil
	}
	if message, failed := kube.Condition(job, "Failed"); failed {
		return "", false, fmt.Errorf("%w: %s: %s", errCleanup, kube.Entry{Unstructured: job}, cmp.Or(message, "failed"))
	}
	return "not completed", false, nil
}

// uninstallController cleans up after the controller. A broken installation
// must remain removable, so a failed Job is only a warning.
func (c *Cluster) uninstallController(ctx context.Context, o options.Options, report func(progress.Step)) error {
	err := c.cleanUp(ctx, o, report)
	if errors.Is(err, errCleanup) {
		report(progress.LeftWithWarning("routes", err.Error()))
	} else if err != nil {
		return err
	}
	// The Job does not run if a Helm release is already gone.
	return c.api.releaseServices(ctx, anyService, report)
}

// releaseServices deletes the selected Services that are generated, and takes the pool's addresses
// from the others. It does not wait for a cloud's load balancers to be deleted.
func (c *apiClient) releaseServices(ctx context.Context, selects func(*corev1.Service) bool, report func(progress.Step)) error {
	return retry.RetryOnConflict(retry.DefaultBackoff, func() error {
		services, err := kube.List[corev1.Service](ctx, c, metav1.NamespaceAll, metav1.ListOptions{})
		if err != nil {
			return fmt.Errorf("the API server %s: list Services: %w", c.Host, err)
		}
		for i := range services {
			if selects(&services[i]) {
				err = errors.Join(err, c.releaseService(ctx, &services[i], report))
			}
		}
		return err
	})
}

func (c *apiClient) releaseService(ctx context.Context, s *corev1.Service, report func(progress.Step)) error {
	object := "Service " + s.Namespace + "/" + s.Name
	var request *rest.Request
	switch released := pool.WithAddresses(s, nil, time.Now()); {
	case s.DeletionTimestamp != nil:
		return nil
	case isGenerated(s):
		request = c.Core.Delete()
	case released != nil:
		request = c.Core.Put().SubResource("status").Body(released)
		object = "the pool's addresses of " + object
	default:
		return nil
	}
	err := request.Namespace(s.Namespace).Resource("services").Name(s.Name).Do(ctx).Error()
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("the API server %s: delete %s: %w", c.Host, object, err)
	}
	report(progress.Step{Object: object, Did: progress.Deleted})
	return nil
}

func controllerDeployment(namespace string) kube.Entry {
	return kube.Named("apps/v1", "Deployment", namespace, ControllerName)
}
