package uninstall

import (
	"context"
	"fmt"
	"slices"

	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// RemoveDisabled removes a feature or the whole controller if the installed options
// have it and the wanted ones do not. It runs before the new options are stored,
// so that a repeated command finishes an interrupted one.
func (u Uninstaller) RemoveDisabled(
	ctx context.Context, has *options.Options, wanted options.Options, dry bool, report func(progress.Step),
) error {
	if has == nil {
		return nil
	}
	gone, err := obsoleteObjects(*has, wanted)
	if err != nil || len(gone) == 0 {
		return err
	}
	if dry {
		for _, e := range gone {
			report(progress.Step{Object: e.String(), Did: progress.Deleted})
		}
		return nil
	}
	if has.Gateway.Enabled && !wanted.Gateway.Enabled {
		if err := disableGateway(ctx, u.api, has.Namespace, report); err != nil {
			return fmt.Errorf("%w; the controller is stopped: fix the cause and repeat this command", err)
		}
	}
	for _, e := range gone {
		if err := deleteOwn(ctx, u.api, e, report); err != nil {
			return err
		}
	}
	return nil
}

// disableGateway deletes the controller and its generated Services. The next controller replaces its
// rows in one step, so the access controls of Services never lapse.
func disableGateway(ctx context.Context, api *kube.Client, namespace string, report func(progress.Step)) error {
	if err := api.Delete(ctx, controllerDeployment(namespace), report); err != nil {
		return err
	}

	return releaseServices(ctx, api, isGenerated, report)
}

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
