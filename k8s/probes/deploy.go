package probes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	mcs "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/k8s/install"
	"causeway/observe/diagnose/connectivity"
)

// Deploy implements [connectivity.Probes].
func (c *Cluster) Deploy(ctx context.Context, plan connectivity.Plan) (d connectivity.Deployment, err error) {
	c.plan = plan
	var nodes corev1.NodeList
	if err := c.core.Get().Resource("nodes").Param("labelSelector", c.NodeSelector).Do(ctx).Into(&nodes); err != nil {
		return d, explain("list nodes", err)
	}
	sets, err := candidates(nodes.Items, c.agents)
	if err != nil {
		return d, err
	}
	if err := c.noteOthers(ctx); err != nil {
		return d, err
	}
	if err := c.createNamespace(ctx); err != nil {
		return d, err
	}
	// Kubernetes creates the default ServiceAccount only some time later.
	if err := c.create(ctx, "", "serviceaccounts", &corev1.ServiceAccount{
		Name: accountName,
	}); err != nil {
		return d, err
	}
	if plan.Isolated {
		if err := c.create(ctx, "networking.k8s.io/v1", "networkpolicies", openPolicy(plan.Peers)); err != nil {
			return d, err
		}
	}
	agent := newest(c.agents)
	secrets, err := c.copyPullSecrets(ctx, agent)
	if err != nil {
		return d, err
	}
	for i, role := range roles {
		pod := c.pod(role, cmp.Or(c.Image, imageOf(agent)), sets[i])
		pod.Spec.ImagePullSecrets = secrets
		if err := c.create(ctx, "", "pods", pod); err != nil {
			return d, err
		}
		d.Pods[i].Name = pod.Name
	}
	if err := c.createServices(ctx, &d); err != nil {
		return d, err
	}
	if agent.Namespace != "" {
		d.ClustersetDNS = c.core.Get().Namespace(agent.Namespace).Resource("services").Name(install.DNSName).
			Do(ctx).Error() == nil
	}
	for i := range d.Pods {
		if err := c.awaitPod(ctx, &d.Pods[i]); err != nil {
			return d, err
		}
	}
	return d, nil
}

// newest returns the latest agent pod, and prefers ready ones: a failed upgrade's
// image may not exist. It returns the zero Pod if there is none.
func newest(agents []corev1.Pod) (best corev1.Pod) {
	for _, p := range agents {
		if (ready(p) && !ready(best)) || (ready(p) == ready(best) && !p.CreationTimestamp.Before(&best.CreationTimestamp)) {
			best = p
		}
	}
	return best
}

func ready(p corev1.Pod) bool {
	return slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}

func imageOf(agent corev1.Pod) string {
	for _, c := range agent.Spec.Containers {
		if c.Name == install.AgentContainer {
			return c.Image
		}
	}
	return ""
}

// copyPullSecrets copies an agent's pull secrets, because a pod can use only
// those of its own namespace. Like the kubelet, it ignores missing ones.
func (c *Cluster) copyPullSecrets(
	ctx context.Context, agent corev1.Pod,
) (copied []corev1.LocalObjectReference, err error) {
	for _, ref := range agent.Spec.ImagePullSecrets {
		if ref.Name == "" || slices.Contains(copied, ref) {
			continue
		}
		var s corev1.Secret
		err := c.core.Get().Namespace(agent.Namespace).Resource("secrets").Name(ref.Name).Do(ctx).Into(&s)
		if err != nil && !apierrors.IsNotFound(err) {
			return nil, explain("read the image pull secret "+ref.Name, err)
		}
		if s.Type != corev1.SecretTypeDockerConfigJson && s.Type != corev1.SecretTypeDockercfg {
			continue
		}
		// A tool that replicates pull secrets may have been faster.
		err = c.create(ctx, "", "secrets", &corev1.Secret{
			Name: s.Name, Type: s.Type, Data: s.Data,
		})
		if err != nil && !apierrors.IsAlreadyExists(err) {
			return nil, err
		}
		copied = append(copied, ref)
	}
	return copied, nil
}

func (c *Cluster) createServices(ctx context.Context, d *connectivity.Deployment) error {
	d.ClusterIPs = map[string][]netip.Addr{}
	for _, s := range c.plan.Services {
		o := service(s)
		if err := c.create(ctx, "", "services", o); err != nil {
			return err
		}
		d.ClusterIPs[s.Name] = addresses(o.Spec.ClusterIPs...)
		if !s.Exported {
			continue
		}
		err := c.create(ctx, mcs.GroupVersion.String(), mcs.ServiceExportPluralName, &mcs.ServiceExport{
			APIVersion: mcs.GroupVersion.String(), Kind: mcs.ServiceExportKindName,
			Name: s.Name,
		})
		d.MCS = err == nil
		if err != nil && !apierrors.IsNotFound(err) {
			return err
		}
	}
	return nil
}

func addresses(texts ...string) (all []netip.Addr) {
	for _, text := range texts {
		if a, err := netip.ParseAddr(text); err == nil {
			all = append(all, a)
		}
	}
	return all
}

// awaitPod fills in the node and addresses of a pod once it is ready.
func (c *Cluster) awaitPod(ctx context.Context, p *connectivity.Pod) error {
	var pod corev1.Pod
	state := "not created"
	err := poll(ctx, func() (bool, error) {
		pod = corev1.Pod{}
		if err := c.core.Get().Namespace(c.plan.Namespace).Resource("pods").Name(p.Name).Do(ctx).
			Into(&pod); err != nil {
			if apierrors.IsNotFound(err) || apierrors.IsForbidden(err) {
				return false, err
			}
			return false, nil
		}
		var hopeless bool
		state, hopeless = podState(pod)
		if hopeless {
			return false, errors.New(state)
		}
		return ready(pod) && len(pod.Status.PodIPs) > 0, nil
	})
	switch {
	case err != nil && ctx.Err() != nil:
		return fmt.Errorf("pod %s is not ready (%s): %w", p.Name, state, err)
	case err != nil:
		return fmt.Errorf("pod %s: %w", p.Name, err)
	}
	p.Node = pod.Spec.NodeName
	for _, ip := range pod.Status.PodIPs {
		p.IPs = append(p.IPs, addresses(ip.IP)...)
	}
	return nil
}

// podState describes why a pod is pending, and whether waiting is pointless.
func podState(pod corev1.Pod) (state string, hopeless bool) {
	for _, s := range pod.Status.ContainerStatuses {
		switch ended, waiting := s.State.Terminated, s.State.Waiting; {
		case ended != nil:
			return fmt.Sprintf("exited with code %d: %s",
				ended.ExitCode, cmp.Or(strings.TrimSpace(ended.Message), ended.Reason)), true
		case waiting != nil &&
			slices.Contains([]string{"ImagePullBackOff", "InvalidImageName", "ErrImageNeverPull"}, waiting.Reason):
			return waiting.Message + ": check --image and the agents' image pull secrets", true
		case waiting != nil:
			return cmp.Or(waiting.Message, waiting.Reason) + " on " + pod.Spec.NodeName +
				"; repeat with --keep and read the pod's Events", false
		}
	}
	if pod.Status.Phase == corev1.PodFailed {
		return pod.Status.Message, true
	}
	for _, c := range pod.Status.Conditions {
		if c.Status == corev1.ConditionFalse && c.Message != "" {
			return c.Message, false
		}
	}
	return string(pod.Status.Phase), false
}

// Restrict implements [connectivity.Probes].
func (c *Cluster) Restrict(ctx context.Context) error {
	err := c.create(ctx, "networking.k8s.io/v1", "networkpolicies", policy(c.plan.Peers))
	if err != nil || !c.plan.Isolated {
		return err
	}
	err = c.core.Delete().AbsPath("/apis/networking.k8s.io/v1/namespaces", c.plan.Namespace, "networkpolicies", openName).
		Do(ctx).Error()
	if err != nil {
		return explain("delete networkpolicies", err)
	}
	return nil
}
