package install

import (
	"context"
	"errors"
	"fmt"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"causeway/internal/kinds"
	"causeway/internal/version"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/etcdstore"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/skew06"
	"causeway/k8s/install/internal/sweep"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
	"causeway/k8s/newnodes"
	"causeway/k8s/rollback"
)

// A rollback applies this version's objects with the image of version.Previous. So
// pod specs pass new settings in environment variables, which that image ignores.

const (
	untaintTimeout = time.Minute
	// sweepTimeout suffices for 15,000 global Services.
	sweepTimeout = 5 * time.Minute
)

var rejectedOptions = rollback.Loss{
	Feature: "new options", Fatal: true, Effect: "pods would not start, or not be replaced",
	Fix: "pass their defaults to clustermesh upgrade: 0, false or empty, unless its --help-all names another",
}

// CheckRollback returns the options to roll back with, even for a Helm release, and
// what the cluster's objects use that the previous version lacks. It changes nothing.
func (c *Cluster) CheckRollback(ctx context.Context, namespace string) (*options.Options, rollback.Losses, error) {
	o, err := c.Installed(ctx, namespace)
	if errors.Is(err, ErrHelmRelease) {
		o, _, err = c.released(ctx, namespace)
	}
	if err != nil {
		return nil, nil, err
	} else if o == nil {
		return nil, nil, fmt.Errorf("%w in the namespace %s of %s", ErrNotInstalled, namespace, c.api.Host)
	}

	o.RollsBack = true
	lost := rollbackLosses(o)
	checker := rollback.Checker{
		Losses: &lost, Chained: o.Mode == options.ModeChained, Gateway: o.Gateway.Enabled,
		List: func(k kinds.Kind, each func(rollback.Object)) error { return kube.Scan(ctx, c.api, k, each) },
	}
	if checker.Chained {
		cilium, err := c.detector.FindCilium(ctx)
		if err != nil {
			return nil, nil, err
		}
		checker.Cilium = cilium != nil
	}

	err = errors.Join(checker.Run(), skew06.NewFinder(c.api).AddControlLosses(ctx, *o, &lost))
	return o, lost, err
}

// rollbackLosses lists the options that must be reset before a rollback. Helm resets
// them itself; see [rollback.Losses.CheckValues].
func rollbackLosses(o *options.Options) (lost rollback.Losses) {
	if o.Release != "" {
		return nil
	}

	for _, flag := range flagsNewerThan(o, version.Previous) {
		lost.Add(rejectedOptions, flag)
	}
	lost.CheckAliasPool(o.Aliases)
	return lost
}

// CheckRollbackCluster runs the preflight checks for the options of CheckRollback with
// another image. For a Helm release, it only checks that etcd keeps its quorum.
func (c *Cluster) CheckRollbackCluster(ctx context.Context, o options.Options) error {
	if o.Release != "" {
		return etcdstore.CheckChange(ctx, c.api, o, o)
	}
	if err := o.Check(); err != nil {
		return err
	}
	return c.CheckCluster(ctx, o)
}

// FinishRollback waits for the pods of the previous version, which Install or Helm has
// applied, and removes the CRDs that they do not use. Otherwise
// the API server would accept access controls that nothing enforces.
func (c *Cluster) FinishRollback(ctx context.Context, o options.Options, report func(progress.Step)) error {
	workloads, err := chart.Workloads(o)
	if err == nil {
		workloads, err = c.existing(ctx, workloads) // With Helm, the former values decide.
	}
	if err == nil {
		err = c.rollouts.WaitForAll(ctx, workloads, report)
	}
	// One node that fails the rollout must not leave the others tainted.
	if err := errors.Join(err, c.openNewNodes(ctx, o, report), c.removeServiceStates(ctx, report)); err != nil {
		return err
	}

	for _, k := range kinds.All.Where(func(k kinds.Kind) bool { return k.Owned() && version.After(k.Since, version.Previous) }) {
		reportKept := func(s progress.Step) {
			s.Text = "it has objects, which nothing enforces"
			report(s)
		}

		unused := c.uninstaller.KeepUsed(ctx, []kube.Entry{crds.OfKind(k)}, kube.OfKind(k.APIVersion(), k.Name), reportKept)
		for _, crd := range unused {
			if err := c.api.Delete(ctx, crd, report); err != nil {
				return err
			}
		}
	}
	return nil
}

// openNewNodes removes the controller's taints, which the previous controller does not know.
func (c *Cluster) openNewNodes(ctx context.Context, o options.Options, report func(progress.Step)) error {
	if o.Mode != options.ModeChained || errors.Is(ctx.Err(), context.Canceled) {
		return nil
	}

	// The wait for the pods may have used up the time.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), untaintTimeout)
	defer cancel()

	untainted, err := newnodes.RemoveAll(ctx, c.api.Core)
	if len(untainted) > 0 {
		report(progress.Step{Object: "startup taint of " + progress.Nodes(untainted), Did: progress.Deleted})
	}
	return err
}

// removeServiceStates removes the conditions that the previous controller would leave as they are.
func (c *Cluster) removeServiceStates(ctx context.Context, report func(progress.Step)) error {
	if errors.Is(ctx.Err(), context.Canceled) {
		return nil
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), sweepTimeout)
	defer cancel()
	return sweep.New(c.api, report).RemoveServiceStates(ctx)
}

// existing returns the objects that the cluster has.
func (c *Cluster) existing(ctx context.Context, objects []runtime.Object) (found []runtime.Object, err error) {
	all, err := kube.Entries(kube.WithKinds(objects))
	if err != nil {
		return nil, err
	}
	for i, e := range all {
		if has, err := c.api.Resource(e).Get(ctx, e.GetName(), metav1.GetOptions{}); err == nil {
			if has.GetDeletionTimestamp() == nil {
				found = append(found, objects[i])
			}
		} else if !apierrors.IsNotFound(err) {
			return nil, c.api.Explain(e, err)
		}
	}
	return found, nil
}
