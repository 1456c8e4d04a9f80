package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/progress"
)

// ErrCleanup means that the cleanup Job ran out of attempts or time.
var ErrCleanup = errors.New("the controller's routes and addresses could not be removed")

// WaitForJob returns ErrCleanup, with the last known cause, if the Job fails.
func (rw Waiter) WaitForJob(ctx context.Context, job kube.Entry, report func(progress.Step)) error {
	// A Job that runs out of time deletes its pods, and the cause with them.
	cause := ""
	err := rw.WaitFor(ctx, job, func(s progress.Step) {
		if s.Did == progress.Waiting {
			cause = s.Text
		}
		report(s)
	})
	if errors.Is(err, ErrCleanup) && cause != "" {
		return fmt.Errorf("%w (%s)", err, cause)
	}
	return err
}

// JobProgress describes a Job. The error is ErrCleanup if it has failed.
func JobProgress(job *unstructured.Unstructured) (text string, done bool, err error) {
	if _, complete := kube.Condition(job, "Complete"); complete {
		return "completed", true, nil
	}
	if message, failed := kube.Condition(job, "Failed"); failed {
		return "", false, fmt.Errorf("%w: %s: %s", ErrCleanup, kube.Entry{Unstructured: job}, cmp.Or(message, "failed"))
	}
	return "not completed", false, nil
}
