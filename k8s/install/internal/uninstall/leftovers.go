package uninstall

import (
	"context"
	"errors"
	"fmt"

	appsv1 "k8s.io/api/apps/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/sweep"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// CleanNodes cleans the nodes of an installation whose objects are gone, and removes its mirrors
// and statuses from the API. With purge, it also deletes the nodes' keys and credentials.
func (u Uninstaller) CleanNodes(ctx context.Context, o options.Options, purge bool, report func(progress.Step)) error {
	return u.unlessInstalled(ctx, report, func() error {
		if o.Mode == "" {
			o.Mode = options.ModeCNI // --if-other recognizes a chained node.
			if err := u.detector.CNIDirs(ctx, &o); err != nil {
				return err
			}
		}
		cleaner := &nodeCleaner{api: u.api, rollouts: u.rollouts, o: o, report: report}
		defer cleaner.releasePods(ctx)()
		// A failure must not spare the nodes, where no pod starts until they are clean.
		// The second pass reports it, and finds the last writes of terminating pods.
		sweep := sweep.New(u.api, report)
		early, cancel := context.WithTimeout(ctx, cleanTimeout)
		defer cancel()
		_ = sweep.RemoveMirrors(early)
		errTaints := cleaner.removeTaints(ctx) // First, since cleaning may fail or use up the time.
		err := cleaner.start(ctx, chart.UndoPlan{Purge: purge})
		if err == nil {
			err = cleaner.finish(ctx)
		} else {
			err = errors.Join(err, cleaner.stop(ctx))
		}
		return errors.Join(err, errTaints, sweep.RemoveMirrors(ctx), sweep.ResetStatuses(ctx))
	})
}

// CleanRelease is CleanNodes for the chart's post-delete hook, which runs image. It
// also removes what the controller has left in Kubernetes. Routes stay in etcd's data
// until the next installation's controller replaces them. installed returns the
// release's options, or nil if none are stored.
func (u Uninstaller) CleanRelease(
	ctx context.Context, installed func() (*options.Options, error), image string, report func(progress.Step),
) error {
	return u.unlessInstalled(ctx, report, func() error {
		u.MarkPeeringsUninstalled(ctx, report)

		o, err := installed()
		if err != nil {
			return err
		}
		if o == nil { // The setup Job has rejected the release, so no agent has run.
			return (&nodeCleaner{api: u.api, report: report}).removeTaints(ctx)
		}

		u.WarnOfPeers(ctx, o, report)

		// The nodes come first, since no pod starts until they are clean.
		o.Image = image
		err = u.CleanNodes(ctx, *o, false, report)
		if !o.HasRoutes() {
			return err
		}
		return errors.Join(err, releaseServices(ctx, u.api, anyService, report), DeleteGatewayClass(ctx, u.api, report))
	})
}

// unlessInstalled protects a running installation from the cleanup of a release
// that was rejected because of it.
func (u Uninstaller) unlessInstalled(ctx context.Context, report func(progress.Step), clean func() error) error {
	namespaces, err := u.agentNamespaces(ctx)
	if err != nil {
		return err
	}
	if len(namespaces) > 0 {
		report(progress.Step{Object: "nodes", Did: progress.Left, Text: "agents are installed in the namespace " + namespaces[0]})
		return nil
	}
	return clean()
}

// agentNamespaces returns the namespaces in which agents are installed.
func (u Uninstaller) agentNamespaces(ctx context.Context) (namespaces []string, err error) {
	all, err := kube.List[appsv1.DaemonSet](ctx, u.api, metav1.NamespaceAll, metav1.ListOptions{
		LabelSelector: naming.SelectorText(naming.AgentComponent), FieldSelector: "metadata.name=" + naming.Agent,
	})
	if err != nil {
		return nil, fmt.Errorf("the API server %s: list DaemonSets: %w", u.api.Host, err)
	}
	for _, d := range all {
		// A tenant's imitation must not block an uninstall.
		if d.DeletionTimestamp == nil && d.Spec.Template.Spec.HostPID && d.Status.CurrentNumberScheduled > 0 {
			namespaces = append(namespaces, d.Namespace)
		}
	}
	return namespaces, nil
}
