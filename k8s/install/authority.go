package install

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/identity/pki"
	"causeway/k8s/install/internal/etcdstore"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// ensureAuthority creates the CA unless one exists, whoever created it. With
// dry, it creates nothing.
func (c *Cluster) ensureAuthority(ctx context.Context, o options.Options, dry bool, report func(progress.Step)) error {
	name := "Secret " + o.Namespace + "/" + AuthorityName
	has, err := kube.Get[corev1.Secret](ctx, c.api, o.Namespace, AuthorityName)
	switch {
	case apierrors.IsNotFound(err):
	case err != nil:
		return fmt.Errorf("%s: %w", name, err)
	default:
		if _, err := pki.ParseAuthority(has.Data[naming.AuthorityCert], has.Data[naming.AuthorityKey]); err != nil {
			return fmt.Errorf("%s: its %s and %s are not a valid CA: %w: "+
				"restore them from a backup, or delete the Secret while the controller runs, which restores it",
				name, naming.AuthorityCert, naming.AuthorityKey, err)
		}
		report(progress.Step{Object: name, Did: progress.Unchanged})
		return nil
	}
	if dry {
		report(progress.Step{Object: name, Did: progress.Created})
		return nil
	}
	authority, err := pki.NewAuthority(o.ClusterName, time.Now())
	if err != nil {
		return err
	}
	secret := &corev1.Secret{
		ObjectMeta: naming.ObjectMeta(o.Namespace, AuthorityName, ""), Type: corev1.SecretTypeOpaque,
		Data: map[string][]byte{naming.AuthorityCert: authority.CertPEM(), naming.AuthorityKey: authority.KeyPEM()},
	}
	if _, err := kube.Create(ctx, c.api, secret); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	report(progress.Step{Object: name, Did: progress.Created})
	return nil
}

// checkAuthority rejects a new CA beside existing data, whose agents and peers trust
// only the old one.
func (c *Cluster) checkAuthority(ctx context.Context, namespace string) error {
	if secret, err := kube.Find[corev1.Secret](ctx, c.api, namespace, AuthorityName); secret != nil || err != nil {
		return err
	}
	store, err := etcdstore.Keeper(c.api, namespace).Survey(ctx)
	if err != nil {
		return err
	}
	const restore = "restore the Secret, because a new CA would cut off all agents and peers: " +
		"run clustermesh kvstore restore BACKUP --extract-ca DIR, and kubectl -n %[1]s create secret generic %[2]s " +
		"--from-file DIR"
	if store.Set != nil && store.Set.Status.ReadyReplicas > 0 {
		return fmt.Errorf("the Secret %s/%s is missing, but etcd is running with its CA: "+restore,
			namespace, AuthorityName)
	}
	if !store.Used() {
		return nil
	}
	var volumes []string
	for _, v := range slices.Concat(store.Volumes[:]...) {
		volumes = append(volumes, v.Name)
	}
	return fmt.Errorf("the Secret %s/%s is missing, but etcd's data is retained: "+restore+
		"; or, to start as a new cluster that peers do not know, "+
		"delete the PersistentVolumes %[3]s and any claims for them",
		namespace, AuthorityName, strings.Join(volumes, " "))
}

// LacksAuthority reports whether the CA's Secret is known to be missing. It is false
// for a user who may not read it.
func (c *Cluster) LacksAuthority(ctx context.Context) bool {
	sets, _ := kube.List[appsv1.StatefulSet](ctx, c.api, metav1.NamespaceAll, metav1.ListOptions{
		FieldSelector: "metadata.name=" + StoreName,
	})
	if len(sets) != 1 {
		return false
	}
	// The metadata suffices, and keeps the key in the cluster.
	err := c.api.Core.Get().Namespace(sets[0].Namespace).Resource("secrets").Name(AuthorityName).
		SetHeader("Accept", "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1").Do(ctx).Error()
	return apierrors.IsNotFound(err)
}

// ReplaceAuthority switches an installation's pods to a new CA. With shared
// credentials, it must already be stored in etcd. The pods of etcd and the controller
// are replaced immediately, because those with certificates from different CAs do
// not trust each other. Agents then restart as in an upgrade.
func (c *Cluster) ReplaceAuthority(ctx context.Context, o options.Options, a *pki.Authority, report func(progress.Step)) error {
	secret := &corev1.Secret{Namespace: o.Namespace, Name: AuthorityName}
	if err := kube.Patch(ctx, c.api, secret, map[string]any{
		"data": map[string][]byte{naming.AuthorityCert: a.CertPEM(), naming.AuthorityKey: a.KeyPEM()},
	}); err != nil {
		return err
	}
	report(progress.Step{Object: "Secret " + o.Namespace + "/" + AuthorityName, Did: progress.Configured})
	members, err := kube.List[corev1.Pod](ctx, c.api, o.Namespace, metav1.ListOptions{
		LabelSelector: naming.LabelComponent + " in (" + naming.StoreComponent + "," + naming.ControllerComponent + ")",
	})
	if err != nil {
		return fmt.Errorf("list the pods of etcd and the controller: %w", err)
	}
	for i := range members {
		e, err := kube.AsEntry(&members[i])
		if err != nil {
			return err
		}
		if err := c.api.Delete(ctx, e, report); err != nil {
			return err
		}
	}
	agents := &appsv1.DaemonSet{Namespace: o.Namespace, Name: AgentName}
	return kube.Patch(ctx, c.api, agents,
		map[string]any{"spec": map[string]any{"template": map[string]any{"metadata": map[string]any{
			"annotations": map[string]string{naming.AnnotationRestartedAt: time.Now().Format(time.RFC3339)},
		}}}})
}
