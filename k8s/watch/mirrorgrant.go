package watch

import (
	"context"
	"encoding/json"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// UpgradeBindingName names the ClusterRoleBinding by which agents that do not use a
// [MirrorGuard] keep their write access, until an upgrade has replaced them.
const UpgradeBindingName = "causeway-agent-upgrade"

// rolloutStart is how long an installer may take from creating that binding until
// the first pod changes.
const rolloutStart = 10 * time.Minute

// EndUpgrade deletes the binding UpgradeBindingName if no agent in the namespace
// needs it. The caller must be one of the namespace's controller pods.
func (g *MirrorGuard) EndUpgrade(ctx context.Context, namespace string) error {
	const path = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/" + UpgradeBindingName
	var binding metav1.PartialObjectMetadata
	var pods corev1.PodList
	body, err := g.client.Get().AbsPath(path).DoRaw(ctx)
	if err == nil {
		err = json.Unmarshal(body, &binding)
	}
	if err == nil {
		err = g.client.Get().Namespace(namespace).Resource("pods").Param("resourceVersion", "0").
			Param("labelSelector", "app.kubernetes.io/name=causeway,app.kubernetes.io/component in (agent,controller)").
			Do(ctx).Into(&pods)
	}
	if err == nil && rolledOut(pods.Items, binding.CreationTimestamp.Time, time.Now()) {
		// A rollback replaces the binding.
		err = g.client.Delete().AbsPath(path).Body(metav1.NewPreconditionDeleteOptions(string(binding.UID))).Do(ctx).Error()
	}
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}

// rolledOut reports whether the change that began at since is complete, and has left
// all agents with the controller's image.
func rolledOut(pods []corev1.Pod, since, now time.Time) bool {
	images := map[string]bool{}
	revisions := map[string]bool{}
	for _, p := range pods {
		if p.Status.Phase == corev1.PodFailed || p.Status.Phase == corev1.PodSucceeded {
			continue
		}
		images[p.Spec.Containers[0].Image] = true
		if revision, isAgent := p.Labels["controller-revision-hash"]; isAgent {
			revisions[revision] = true
			if p.CreationTimestamp.Time.Before(since) && now.Sub(since) < rolloutStart {
				return false
			}
		}
	}
	return len(images) == 1 && len(revisions) == 1
}
