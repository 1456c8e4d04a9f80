package uninstall

import (
	"context"
	"errors"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/retry"

	"causeway/k8s/controller/pool"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/rollout"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
	"causeway/lb/gateway"
)

func isGenerated(s *corev1.Service) bool {
	return s.Labels[gateway.LabelServiceProxy] == gateway.ServiceProxyName
}

func anyService(*corev1.Service) bool { return true }

// cleanUp stops the controller and runs the cleanup Job. It does nothing if the
// controller's permissions are already gone.
func (u Uninstaller) cleanUp(ctx context.Context, o options.Options, report func(progress.Step)) error {
	job, err := chart.CleanupJob(o)
	if err != nil {
		return err
	}

	binding := kube.Named("rbac.authorization.k8s.io/v1", "RoleBinding", o.Namespace, naming.Controller)
	if _, err := u.api.Resource(binding).Get(ctx, binding.GetName(), metav1.GetOptions{}); apierrors.IsNotFound(err) {
		return nil
	} else if err != nil {
		return u.api.Explain(binding, err)
	}
	for _, e := range []kube.Entry{controllerDeployment(o.Namespace), job} { // An earlier attempt may have left its Job.
		if err := u.api.Delete(ctx, e, report); err != nil {
			return err
		}
	}
	if err := u.api.Apply(ctx, []kube.Entry{job}, true, false, report); err != nil {
		return err
	}
	return errors.Join(u.rollouts.WaitForJob(ctx, job, report), u.api.Delete(ctx, job, report))
}

// uninstallController cleans up after the controller. A broken installation
// must remain removable, so a failed Job is only a warning.
func (u Uninstaller) uninstallController(ctx context.Context, o options.Options, report func(progress.Step)) error {
	err := u.cleanUp(ctx, o, report)
	if errors.Is(err, rollout.ErrCleanup) {
		report(progress.LeftWithWarning("routes", err.Error()))
	} else if err != nil {
		return err
	}
	// The Job does not run if a Helm release is already gone.
	return releaseServices(ctx, u.api, anyService, report)
}

// releaseServices deletes the selected Services that are generated, and takes the pool's addresses
// from the others. It does not wait for a cloud's load balancers to be deleted.
func releaseServices(
	ctx context.Context, api *kube.Client, selects func(*corev1.Service) bool, report func(progress.Step),
) error {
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
	return kube.Named("apps/v1", "Deployment", namespace, naming.Controller)
}

// DeleteGatewayClass keeps a class that the user has created.
func DeleteGatewayClass(ctx context.Context, api *kube.Client, report func(progress.Step)) error {
	class := chart.GatewayClass()
	switch has, err := api.Resource(class).Get(ctx, class.GetName(), metav1.GetOptions{}); {
	case apierrors.IsNotFound(err):
	case err != nil:
		return api.Explain(class, err)
	case crds.InstalledByUs(has):
		return api.Delete(ctx, class, report)
	}
	return nil
}

// StopGateway deletes the controller's Deployment and the GatewayClass.
func (u Uninstaller) StopGateway(ctx context.Context, namespace string, report func(progress.Step)) error {
	if err := u.api.Delete(ctx, controllerDeployment(namespace), report); err != nil {
		return err
	}
	return u.api.Delete(ctx, chart.GatewayClass(), report)
}
