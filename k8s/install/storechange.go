package install

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// This file changes a running etcd cluster without losing its quorum.

// movedMember returns the member that moves to another node, or -1. It must get
// its data from the other members, so there must be some, and only one may move
// at a time.
func (o *Options) movedMember(wanted *Options) (int, error) {
	if slices.Equal(o.StoreNodes, wanted.StoreNodes) {
		return -1, nil
	}
	reject := func(why string) (int, error) {
		return -1, fmt.Errorf("--etcd-nodes: cannot change the installed value %q to %q: %s",
			strings.Join(o.StoreNodes, ","), strings.Join(wanted.StoreNodes, ","), why)
	}
	if len(o.StoreNodes) < 2 {
		return reject("the data cannot be moved; uninstall with --purge first, which disconnects all other clusters")
	}
	for i := range min(len(o.StoreNodes), len(wanted.StoreNodes)) {
		if slices.Equal(o.StoreNodes[:i], wanted.StoreNodes[:i]) &&
			slices.Equal(o.StoreNodes[i+1:], wanted.StoreNodes[i+1:]) {
			return i, nil
		}
	}
	return reject("only one member can move at a time: replace one node, and leave the rest unchanged")
}

func memberName(i int) string { return StoreName + "-" + strconv.Itoa(i) }

// checkStoreChange rejects a change that would stop a member needed for quorum.
// Kubernetes replaces this StatefulSet's pods without checking the others.
func (pf preflight) checkStoreChange(ctx context.Context, has, o Options) error {
	moved, err := has.movedMember(&o)
	if err != nil {
		return err
	}
	if moved >= 0 {
		nodes, err := listObjects[corev1.Node](ctx, pf.api, "", metav1.ListOptions{})
		if err != nil {
			return fmt.Errorf("the API server %s: list Nodes: %w", pf.api.host, err)
		}
		if err := checkStoreNodes(nodes, Options{StoreNodes: o.StoreNodes[moved : moved+1]}); err != nil {
			return err
		}
	}
	pods, err := listObjects[corev1.Pod](ctx, pf.api, o.Namespace, metav1.ListOptions{
		LabelSelector: labelComponent + "=" + storeComponent,
	})
	if err != nil {
		return fmt.Errorf("the API server %s: list the etcd Pods: %w", pf.api.host, err)
	}
	return checkQuorum(has, o, moved, pods)
}

// checkQuorum implements the rule of checkStoreChange.
func checkQuorum(has, o Options, moved int, pods []corev1.Pod) error {
	var unavailable []string
	restarts := false // whether a ready member restarts; none does in the rollback of a failed upgrade
	for i := range o.Members {
		j := slices.IndexFunc(pods, func(p corev1.Pod) bool { return p.Name == memberName(i) && isReady(&p) })
		if j < 0 || i == moved {
			unavailable = append(unavailable, memberName(i))
		} else if pods[j].Spec.Containers[0].Image != o.Image {
			restarts = true
		}
	}
	has.Image = o.Image
	restarts = restarts || !reflect.DeepEqual(has.values().store().Spec.Template, o.values().store().Spec.Template)
	switch left, majority := o.Members-len(unavailable), o.Members/2+1; {
	case moved >= 0 && left < majority:
		return fmt.Errorf(
			"without %s etcd has no quorum to copy the moved member's data from: restore the other members first",
			strings.Join(unavailable, " and "))
	case restarts && len(unavailable) > 0 && left == majority:
		return fmt.Errorf("etcd would lose quorum while its members are replaced, "+
			"because it is running without %s: restore that first, "+
			"or move it with --etcd-nodes and change nothing else; --check=false proceeds anyway",
			strings.Join(unavailable, " and "))
	}
	return nil
}

func isReady(p *corev1.Pod) bool {
	return p.DeletionTimestamp == nil && slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}

// vacateTimeout limits the wait for a member to terminate, since its node may
// be unresponsive.
const vacateTimeout = 2 * time.Minute

// evictMember deletes a member's volume, whose node is immutable, along with its
// claim and pod. The StatefulSet recreates the claim and pod.
func (c *Cluster) evictMember(ctx context.Context, namespace string, volume entry, report func(Step)) error {
	ctx, cancel := context.WithTimeout(ctx, vacateTimeout)
	defer cancel()
	for _, object := range [][2]string{
		{"PersistentVolumeClaim", "data-" + volume.GetName()}, {"Pod", volume.GetName()},
	} {
		e := ofKind("v1", object[0])
		e.SetNamespace(namespace)
		e.SetName(object[1])
		if err := c.api.resource(e).Delete(ctx, e.GetName(), metav1.DeleteOptions{}); err != nil &&
			!apierrors.IsNotFound(err) {
			return c.api.explain(e, err)
		}
	}
	if err := c.api.delete(ctx, volume, report); err != nil {
		return fmt.Errorf(
			"member %s has not left its node: if the node is gone, delete its Node object and try again: %w",
			volume.GetName(), err)
	}
	return nil
}
