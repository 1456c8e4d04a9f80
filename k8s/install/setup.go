package install

import (
	"context"
	"errors"
	"fmt"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/rollout"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// ErrRejected means that [Cluster.Prepare] has changed nothing, because the
// release's values cannot work. Retrying does not help.
var ErrRejected = errors.New("the release was rejected")

// A setup is a change to a release that the checks have accepted.
type setup struct {
	has      *options.Options
	wanted   options.Options
	detected detected
}

// checkRelease converts a release's values, and checks them as the CLI checks its
// flags. It changes nothing.
func (c *Cluster) checkRelease(ctx context.Context, p Preparation, report func(progress.Step)) (*setup, error) {
	given, err := options.ParseRelease(p.Release, p.Namespace, p.Values)
	if err != nil {
		return nil, err
	}
	if err := c.CheckVersion(ctx, p.Namespace); err != nil {
		return nil, err
	}
	has, d, err := c.released(ctx, p.Namespace)
	if err != nil {
		return nil, err
	}
	r := given
	if has != nil {
		d.adopt(given, *has, has.Release == "") // The CLI may have chosen its ports.
		d.fill(&r)
		options.SetDefault(&has.ClusterID, d.LastID)
		if sameSize(has.Etcd.StorageSize, r.Etcd.StorageSize) { // The API server rewrites 1024Mi as 1Gi.
			has.Etcd.StorageSize = r.Etcd.StorageSize
		}
	}
	o := &r.Options
	found, err := c.Plan(ctx, has, o, r.Planning)
	for _, text := range found.Detected {
		report(progress.Step{Object: text, Did: progress.Detected})
	}
	for _, text := range found.Warnings {
		report(progress.Step{Object: text, Did: progress.Warning})
	}
	if err != nil {
		return nil, err
	}
	if err := c.admit(ctx, has, *o); err != nil {
		return nil, err
	}
	if !r.SkipChecks {
		if err := c.preflight.Of(has).CheckCluster(ctx, *o); err != nil {
			return nil, err
		}
	}
	if err := c.checkReleaseClosures(ctx, r, report); err != nil {
		return nil, err
	}
	d.adopt(given, *o, true)
	return &setup{has, *o, d}, nil
}

// deleteFinishedJobs deletes the setup Jobs of earlier values. Helm leaves those
// that failed, and kubectl all of them.
func (c *Cluster) deleteFinishedJobs(ctx context.Context, namespace string, report func(progress.Step)) error {
	kind := kube.OfKind("batch/v1", "Job")
	kind.SetNamespace(namespace)
	jobs, err := c.api.Resource(kind).List(ctx, metav1.ListOptions{LabelSelector: naming.LabelComponent + "=" + naming.SetupComponent})
	if err != nil {
		return fmt.Errorf("the API server %s: list Jobs: %w", c.api.Host, err)
	}
	for _, job := range jobs.Items {
		if _, done, failed := rollout.JobProgress(&job); !done && failed == nil {
			continue
		}
		err := c.api.Resource(kind).Delete(ctx, job.GetName(),
			metav1.DeleteOptions{PropagationPolicy: new(metav1.DeletePropagationBackground)})
		if err != nil && !apierrors.IsNotFound(err) {
			return c.api.Explain(kube.Entry{Unstructured: &job}, err)
		}
		report(progress.Step{Object: kube.Entry{Unstructured: &job}.String(), Did: progress.Deleted})
	}
	return nil
}
